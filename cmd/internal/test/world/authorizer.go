package world

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// hideAuthorizer makes a cluster respond that it has no authorizer, until the first ACL is created on any cluster of w. kfake lists ACLs
// although it enforces none. So each client would otherwise look like a super user, whose rights Lockstep's checks can't verify.
func (w *World) hideAuthorizer(fake *kfake.Cluster) {
	intercept(fake, func(*kmsg.CreateACLsRequest) kmsg.Response {
		w.hasACLs.Store(true)
		return nil
	})
	intercept(fake, func(r *kmsg.DescribeACLsRequest) kmsg.Response {
		if w.hasACLs.Load() {
			return nil
		}
		return &kmsg.DescribeACLsResponse{Version: r.Version, ErrorCode: kerr.SecurityDisabled.Code}
	})
}
