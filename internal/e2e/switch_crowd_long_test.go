//go:build long

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/e2e/crowd"
	"github.com/lockstep-kafka/lockstep/internal/testkafka"
)

func TestCrowdOfOtherRoles(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	newCrowdSite(ctx, t, crowd.Others(), testkafka.Options{}, testkafka.Options{}).thereAndBack(ctx, 3)
}

// The new cluster lacks a broker id that clients know, and the way back is set up only after the switch.
func TestCrowdW10FewerBrokersAndALateWayBack(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	s := newCrowdSite(ctx, t, crowd.Twenty(), testkafka.Options{Brokers: 2}, testkafka.Options{})
	s.begin(ctx, s.a.Cluster.Bootstrap())
	s.move(ctx)
	s.worksAt(ctx, s.b)

	s.wayBack()
	s.b.ReplaceConfig(s.a.Cluster.Bootstrap()+"]", s.a.Bootstrap()+"]\n    "+s.a.SourceAdmin())
	s.b.Reload()
	s.move(ctx, "--back")
	s.worksAt(ctx, s.a)
	require.NoError(t, s.verdict(ctx).Err())
}
