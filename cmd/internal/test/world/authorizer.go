package world

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// hideAuthorizer lets a cluster say that it has no authorizer, until the first ACL is created anywhere in its world. kfake lists ACLs
// although it enforces none, so each of its clients would pass for a super user, whose rights no check can prove.
func (w *World) hideAuthorizer(fake *kfake.Cluster) {
	control(fake, func(*kmsg.CreateACLsRequest) kmsg.Response {
		w.hasACLs.Store(true)
		return nil
	})
	control(fake, func(r *kmsg.DescribeACLsRequest) kmsg.Response {
		if w.hasACLs.Load() {
			return nil
		}
		return &kmsg.DescribeACLsResponse{Version: r.Version, ErrorCode: kerr.SecurityDisabled.Code}
	})
}
