package kconn

import (
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// ClientVersions returns the maximum API versions for Lockstep's kgo clients: kgo's defaults, but with ApiVersions capped at v3. A newer
// version costs an extra round trip with brokers that don't support it. All brokers since 2.4 support v3, and Lockstep needs nothing newer.
//
// kgo.MaxVersions overrides earlier options, so a caller that caps more APIs must start from this result.
func ClientVersions() *kversion.Versions {
	v := kversion.Stable()
	v.SetMaxKeyVersion(int16(kmsg.ApiVersions), 3)
	return v
}
