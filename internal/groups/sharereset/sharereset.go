// Package sharereset tells where a share group begins in a partition for which it has no start offset.
//
// A broker chooses the start at a member's first fetch, but stores it only with the first acknowledgement. Until then the
// group is listed with the offset -1. A group that begins at the log's end would choose again on another cluster, and
// skip what was written in between.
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
