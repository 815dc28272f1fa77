package gates_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestARightForAShareGroupIsMissingOnTheDestination(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 2)
		r.login.SASL.Mechanism, r.login.SASL.Username = "PLAIN", "mirror"
		r.src.share(5)
		r.dst.always(&kmsg.DescribeShareGroupOffsetsResponse{
			Groups: []kmsg.DescribeShareGroupOffsetsResponseGroup{{GroupID: "g", ErrorCode: kerr.GroupAuthorizationFailed.Code}},
		})
		gates := r.run()
		got := gates[slices.IndexFunc(gates, func(g switchover.Gate) bool { return g.Name == "groups" })]
		require.Regexp(t, "^run `kafka-acls.sh --bootstrap-server new:9092 --command-config destination-admin.properties --add --allow-principal User:mirror --group g --operation Describe --operation Read`$", got.Remedy)
	})
}
