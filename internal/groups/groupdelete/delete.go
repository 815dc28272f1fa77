// Package groupdelete removes committed offsets of a group that no client is a member of.
package groupdelete

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Offsets removes a group's offsets of some partitions. If whole is set and none remain, it removes the group too.
//
// Deleting takes the right Delete on the group, and no member may subscribe to the topic. Otherwise Offsets commits -1, which
// consumers take for no offset. The group then stays listed until that commit expires.
func Offsets(
	ctx context.Context,
	cl *kgo.Client,
	group string,
	partitions kadm.TopicsSet,
	whole bool,
	commit func(kadm.Offsets) error,
) error {
	adm := kadm.NewClient(cl)
	deleted, err := adm.DeleteOffsets(ctx, group, partitions)
	if errors.Is(err, kerr.GroupIDNotFound) {
		return nil
	}
	deleted.EachError(func(_ string, _ int32, refused error) { err = refused })
	if err != nil {
		var none kadm.Offsets
		partitions.Each(func(topic string, p int32) { none.AddOffset(topic, p, -1, -1) })
		if err := commit(none); err != nil {
			return fmt.Errorf("delete the offsets: %w", err)
		}
		return nil
	}
	if whole {
		dropIfEmpty(ctx, adm, group)
	}
	return nil
}

// ShareOffsets is Offsets for a share group. Brokers delete its offsets only for whole topics, on the source too.
func ShareOffsets(ctx context.Context, cl *kgo.Client, group string, topics []string, whole bool) error {
	del := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: group}
	for _, t := range topics {
		del.Topics = append(del.Topics, kmsg.DeleteShareGroupOffsetsRequestTopic{Topic: t})
	}
	deleted, err := del.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(deleted.ErrorCode)
		for _, t := range deleted.Topics {
			err = cmp.Or(err, kerr.ErrorForCode(t.ErrorCode))
		}
	}
	switch {
	case errors.Is(err, kerr.GroupIDNotFound):
		return nil
	case err != nil:
		return fmt.Errorf("delete the share group's offsets: %w", err)
	case !whole:
		return nil
	}
	describe := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: group}}}
	left, err := describe.RequestWith(ctx, cl)
	described := err == nil && len(left.Groups) == 1 && left.Groups[0].ErrorCode == 0
	if described && len(left.Groups[0].Topics) == 0 {
		_, _ = kadm.NewClient(cl).DeleteGroups(ctx, group) // an empty group that stays does no harm
	}
	return nil
}

// dropIfEmpty deletes a group without offsets. It may fail, because brokers do the same within minutes.
func dropIfEmpty(ctx context.Context, adm *kadm.Client, group string) {
	left, err := adm.FetchOffsets(ctx, group)
	left.KeepFunc(func(o kadm.OffsetResponse) bool { return o.At >= 0 || o.Err != nil })
	if err == nil && len(left) == 0 {
		_, _ = adm.DeleteGroups(ctx, group)
	}
}
