// Package offer reads the settings and rights of a cluster that package needs holds the clients against.
package offer

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
)

// describe asks only for some keys, because a broker has hundreds.
func describe(
	ctx context.Context,
	cl *kgo.Client,
	kind kmsg.ConfigResourceType,
	names, keys []string,
) ([]kmsg.DescribeConfigsResponseResource, error) {
	if len(names) == 0 {
		return nil, nil
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, name := range names {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kind,
			ResourceName: name,
			ConfigNames:  keys,
		})
	}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, err
	}
	for _, r := range resp.Resources {
		if r.ErrorCode != 0 && r.ErrorCode != kerr.UnknownTopicOrPartition.Code {
			return nil, kerr.ErrorForCode(r.ErrorCode)
		}
	}
	return resp.Resources, nil
}

// Settings reads the configs of each broker that clients can feel.
func Settings(ctx context.Context, cl *kgo.Client, brokers kadm.BrokerDetails) (map[string]needs.Setting, error) {
	var ids []string
	for _, b := range brokers {
		ids = append(ids, strconv.Itoa(int(b.NodeID)))
	}
	described, err := describe(ctx, cl, kmsg.ConfigResourceTypeBroker, ids, needs.SettingKeys())
	if err != nil {
		return nil, err
	}
	all := map[string]needs.Setting{}
	for _, r := range described {
		for _, c := range r.Configs {
			if c.IsSensitive && c.Name != needs.AllowEveryone { // that is how a broker shows a key of its file that it does not know
				continue
			}
			values := append(all[c.Name].Values, *cmp.Or(c.Value, new("")))
			slices.Sort(values)
			all[c.Name] = needs.Setting{Values: slices.Compact(values), Dynamic: !c.ReadOnly}
		}
	}
	return all, nil
}

// Keeping reads how safely a cluster keeps those of its topics that are selected.
func Keeping(ctx context.Context, cl *kgo.Client, topics kadm.TopicDetails, selected func(string) bool) (*needs.Keeping, error) {
	names := slices.DeleteFunc(topics.Names(), func(name string) bool { return !selected(name) })
	described, err := describe(ctx, cl, kmsg.ConfigResourceTypeTopic, names, needs.KeepingKeys())
	if err != nil {
		return nil, err
	}
	k := &needs.Keeping{At: time.Now(), Topics: map[string]map[string]string{}}
	var last map[string]string
	for _, r := range described {
		values := map[string]string{}
		for _, c := range r.Configs {
			values[c.Name] = *cmp.Or(c.Value, new(""))
		}
		if !maps.Equal(values, last) { // most topics are alike, and can share their values
			last = values
		}
		k.Topics[r.ResourceName] = last
	}
	return k, nil
}

// Rights reads a cluster's ACLs.
func Rights(ctx context.Context, cl *kgo.Client) (*needs.Rights, error) {
	described, err := kadm.NewClient(cl).DescribeACLs(ctx,
		kadm.NewACLs().AnyResource().ResourcePatternType(kadm.ACLPatternAny).Allow().AllowHosts().Deny().DenyHosts().Operations())
	r := &needs.Rights{Checked: true}
	for _, d := range described {
		err = cmp.Or(err, d.Err)
		r.ACLs = append(r.ACLs, d.Described...)
	}
	switch {
	case errors.Is(err, kerr.SecurityDisabled):
		return &needs.Rights{}, nil
	case err != nil:
		return nil, err
	}
	return r, nil
}
