// Package sharereset finds out where a share group begins in a partition for which it has no start offset.
//
// A broker chooses the start offset at a member's first fetch, but stores it only with the first acknowledgement. Until then, the broker
// reports the offset -1. Suppose that a group is configured to begin at the log's end, and is moved to another cluster while its offset is
// still -1. That cluster would choose a later end, and the group would skip the records between the two ends.
package sharereset

import (
	"cmp"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

const key = "share.auto.offset.reset"

// AtEnd reports whether a share group's share.auto.offset.reset is "latest", which is Kafka's default. Reading that config needs the right
// DescribeConfigs on the group.
func AtEnd(ctx context.Context, cl kmsg.Requestor, group string) (bool, error) {
	all, err := ask.Describe(ctx, cl, kmsg.ConfigResourceTypeGroupConfig, group)
	if err != nil {
		return false, fmt.Errorf("read %s: %w", key, err)
	}
	return cmp.Or(all[group].Values[key], "latest") == "latest", nil
}
