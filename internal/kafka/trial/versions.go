package trial

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

// Versions are the versions of each API that a broker offers.
type Versions struct{ *kversion.Versions }

// VersionsOf asks a broker, or any broker of a client.
func VersionsOf(ctx context.Context, broker kmsg.Requestor) (Versions, error) {
	resp, err := ask.Versions().RequestWith(ctx, broker)
	if err != nil {
		return Versions{}, err
	}
	return Versions{kversion.FromApiVersionsResponse(resp)}, kerr.ErrorForCode(resp.ErrorCode)
}

// Offer reports whether the broker has a version of an API, or a later one.
func (v Versions) Offer(key kmsg.Key, version int16) bool {
	newest, ok := v.LookupMaxKeyVersion(key.Int16())
	return ok && newest >= version
}

// GroupConfigs reports whether the broker keeps configs for groups. They came with Kafka 4.0, as did that version of
// the heartbeat. An earlier broker fails a whole request that names a group's configs, and logs an error.
func (v Versions) GroupConfigs() bool { return v.Offer(kmsg.ConsumerGroupHeartbeat, 1) }

// GroupConfigs reads a group's configs, or validates a change of them, whose right includes the other. It returns nil
// for a broker that has no such configs.
func GroupConfigs(ctx context.Context, broker kmsg.Requestor, group string, alter bool) error {
	if v, err := VersionsOf(ctx, broker); err != nil || !v.GroupConfigs() {
		return err
	}
	var code int16
	if alter {
		req := kmsg.NewPtrIncrementalAlterConfigsRequest()
		req.ValidateOnly = true
		req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
				{Name: "consumer.session.timeout.ms", Op: kmsg.IncrementalAlterConfigOpDelete},
			},
		}}
		resp, err := req.RequestWith(ctx, broker)
		if err != nil || len(resp.Resources) == 0 {
			return err
		}
		code = resp.Resources[0].ErrorCode
	} else {
		req := kmsg.NewPtrDescribeConfigsRequest()
		req.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group}}
		resp, err := req.RequestWith(ctx, broker)
		if err != nil || len(resp.Resources) == 0 {
			return err
		}
		code = resp.Resources[0].ErrorCode
	}
	if code != kerr.GroupAuthorizationFailed.Code {
		return nil
	}
	return kerr.GroupAuthorizationFailed
}
