// Package groupdelete deletes the committed offsets of groups in which no client is a member.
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

// Offsets deletes a group's offsets of some partitions. If whole is set and the group has no offsets left, Offsets deletes the group too.
//
// Deleting offsets needs the right Delete on the group, and fails if a member subscribes to the topic. If the deletion fails, Offsets
// commits -1 instead, which consumers treat as no offset. The brokers then list the group until that commit expires.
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
		deleteIfEmpty(ctx, adm, group)
	}
	return nil
}

// ShareOffsets deletes a share group's offsets of some topics. It takes topics instead of partitions, because brokers can't delete a share
// group's offsets of single partitions. If whole is set and the group has no offsets left, ShareOffsets deletes the group too.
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
		_, _ = kadm.NewClient(cl).DeleteGroups(ctx, group) // An error is ignored, because an empty group does no harm.
	}
	return nil
}

// deleteIfEmpty deletes a group if the group has no offsets. It ignores errors, because the brokers delete such a group by themselves
// within minutes.
func deleteIfEmpty(ctx context.Context, adm *kadm.Client, group string) {
	left, err := adm.FetchOffsets(ctx, group)
	left.KeepFunc(func(o kadm.OffsetResponse) bool { return o.At >= 0 || o.Err != nil })
	if err == nil && len(left) == 0 {
		_, _ = adm.DeleteGroups(ctx, group)
	}
}
