// Package sharereset tells where a share group begins in a partition for which it has no start offset.
//
// A broker chooses the start at a member's first fetch, but stores it only with the first acknowledgement. Until then the
// group is listed with the offset -1. A group that begins at the log's end would choose again on another cluster, and
// skip what was written in between.
package sharereset

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const key = "share.auto.offset.reset"

// AtEnd reports whether a group begins at the log's end, which is Kafka's default. It needs DescribeConfigs on the group.
func AtEnd(ctx context.Context, cl kmsg.Requestor, group string) (bool, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group, ConfigNames: []string{key}}}
	resp, err := req.RequestWith(ctx, cl)
	if err == nil && len(resp.Resources) != 1 {
		err = errors.New("the answer lacks the group")
	} else if err == nil {
		err = kerr.ErrorForCode(resp.Resources[0].ErrorCode)
	}
	if err != nil {
		return false, fmt.Errorf("read %s: %w", key, err)
	}
	for _, c := range resp.Resources[0].Configs {
		if c.Name == key && c.Value != nil {
			return *c.Value == "latest", nil
		}
	}
	return true, nil
}
