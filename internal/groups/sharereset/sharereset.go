// Package sharereset finds out where a share group begins in a partition for which it has no start offset.
//
// A broker chooses the start offset at a member's first fetch, but stores it only with the first acknowledgement. Until then, the broker
// reports the offset -1. If a group that begins at the log's end moved in that time, the other cluster would choose the end anew. The group
// would then skip the records that were written in between.
package sharereset

import (
	"cmp"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

const key = "share.auto.offset.reset"

// AtEnd reports whether a group begins at the log's end, which is Kafka's default. It needs DescribeConfigs on the group.
func AtEnd(ctx context.Context, cl kmsg.Requestor, group string) (bool, error) {
	all, err := ask.Describe(ctx, cl, kmsg.ConfigResourceTypeGroupConfig, group)
	if err != nil {
		return false, fmt.Errorf("read %s: %w", key, err)
	}
	return cmp.Or(all[group].Values[key], "latest") == "latest", nil
}
