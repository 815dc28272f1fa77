package brokerprobe

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

// Versions holds the API versions that a broker supports, from its ApiVersions response. It is used to check whether the broker has a
// feature.
type Versions struct{ *kversion.Versions }

// VersionsOf requests the API versions from the given broker, or from any broker of the given client.
func VersionsOf(ctx context.Context, broker kmsg.Requestor) (Versions, error) {
	resp, err := ask.Versions().RequestWith(ctx, broker)
	if err != nil {
		return Versions{}, err
	}
	return Versions{kversion.FromApiVersionsResponse(resp)}, kerr.ErrorForCode(resp.ErrorCode)
}

// Supports reports whether the broker supports the given version of an API, or a later version.
func (v Versions) Supports(key kmsg.Key, version int16) bool {
	newest, ok := v.LookupMaxKeyVersion(key.Int16())
	return ok && newest >= version
}

// HasGroupConfigs reports whether the broker supports group configs. It checks for version 1 of ConsumerGroupHeartbeat, because both were
// added in Kafka 4.0. If a request includes a group's configs, an older broker fails the whole request, and logs an error.
func (v Versions) HasGroupConfigs() bool { return v.Supports(kmsg.ConsumerGroupHeartbeat, 1) }

// GroupConfigs checks that the user may describe a group's configs or, if alter is set, change them. It only validates the change. The
// right to change configs includes the right to describe them. GroupConfigs returns nil if the broker doesn't support group configs.
func GroupConfigs(ctx context.Context, broker kmsg.Requestor, group string, alter bool) error {
	if v, err := VersionsOf(ctx, broker); err != nil || !v.HasGroupConfigs() {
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
