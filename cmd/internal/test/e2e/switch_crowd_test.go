//go:build stories

package e2e_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/crowd"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

const crowdPartitions = 3

// crowdSite is a crowd of clients at a front, which shows the setup's source first.
type crowdSite struct {
	closes bool // a switch closes some of the clients' connections
	*crowd.Crowd
	t          *testing.T
	setup      e2e.Setup
	l          *e2e.Lockstep
	partitions int
}

// newCrowdSite starts the clusters and creates the topics.
func newCrowdSite(
	ctx context.Context,
	t *testing.T,
	clients []crowd.Client,
	src, dst testkafka.Options,
	changes ...func(*crowd.Options),
) *crowdSite {
	t.Helper()
	testkafka.Require(t, "python3")
	cluster := func(name string, o testkafka.Options) *testkafka.Cluster {
		o.Name, o.Props = name, steady
		return testkafka.Start(t, o)
	}
	setup := e2e.Setup{Source: cluster(e2e.Primary, src), Destination: cluster(e2e.Standby, dst), Limits: []string{"drain_timeout: 1s"}}
	s, dir := &crowdSite{t: t, setup: setup}, t.TempDir()
	if keep := os.Getenv("LOCKSTEP_KEEP_LOGS"); keep != "" {
		dir = filepath.Join(keep, t.Name())
		require.NoError(t, os.MkdirAll(dir, 0o755))
	}
	o := crowd.Options{
		Clients:    clients,
		Dir:        dir,
		Prefix:     "crowd",
		Partitions: crowdPartitions,
		Tick:       400 * time.Millisecond,
		Burst:      2,
		WaitLimit:  2 * time.Minute,
	}
	for _, change := range changes {
		change(&o)
	}
	var err error
	s.partitions = o.Partitions
	s.Crowd, err = crowd.New(ctx, o)
	require.NoError(t, err)
	t.Cleanup(func() {
		s.Close()
		if t.Failed() {
			t.Log(s.Tail())
		}
	})
	require.NoError(t, s.CreateTopics(ctx, setup.Source.Bootstrap()))
	s.setup.Include = s.Topics()
	return s
}

// begin starts Lockstep, and then the clients.
func (s *crowdSite) begin(ctx context.Context) {
	s.t.Helper()
	s.l = e2e.Start(s.t, &binary, s.setup)
	for _, topic := range s.Topics() {
		s.l.WaitState(ctx, topic, s.partitions, "MIRRORING")
	}
	require.NoError(s.t, s.Start(s.l.Front()))
	s.worksAt(ctx, s.setup.Source)
}

// worksAt waits until every client works. The groups' commits prove which cluster they use, and that they are members.
func (s *crowdSite) worksAt(ctx context.Context, c *testkafka.Cluster) {
	s.t.Helper()
	require.NoError(s.t, s.AwaitProgress(ctx))
	require.NoError(s.t, s.AwaitCommits(ctx, c.Bootstrap()))
}

func (s *crowdSite) move(ctx context.Context, flags ...string) {
	s.t.Helper()
	s.BeginMove()
	s.l.Switch(ctx, flags...)
}

func (s *crowdSite) verdict(ctx context.Context) crowd.Result {
	s.t.Helper()
	v, err := s.Verify(ctx, s.l.Front())
	require.NoError(s.t, err)
	for i, m := range v.Moves {
		s.t.Logf("move %d: %v\n%v\n%v", i+1, m, m.Producers, m.Consumers)
	}
	return v
}

// same waits until the follower has all that the leader has, and compares them.
func (s *crowdSite) same(ctx context.Context, follower, leader string) {
	s.t.Helper()
	for _, topic := range s.Topics() {
		for p := range int32(s.partitions) {
			s.l.RequireSame(ctx, follower, leader, topic, p)
		}
	}
}

// thereAndBack switches by turns. In the first round trip the groups settle on each side.
// Later ones don't wait for that, so some members come back before they have noticed that they were away.
// Where connections are closed they wait too, because sarama's Consume returns EOF if that interrupts its JoinGroup.
func (s *crowdSite) thereAndBack(ctx context.Context, roundTrips int) {
	goOn := func(at *testkafka.Cluster) {
		if s.closes {
			s.worksAt(ctx, at)
		} else {
			require.NoError(s.t, s.AwaitProgress(ctx))
		}
	}
	s.begin(ctx)
	s.move(ctx, "--to", e2e.Standby)
	s.worksAt(ctx, s.setup.Destination)
	s.move(ctx, "--to", e2e.Primary)
	for range roundTrips - 1 {
		goOn(s.setup.Source)
		s.move(ctx, "--to", e2e.Standby)
		goOn(s.setup.Destination)
		s.move(ctx, "--to", e2e.Primary)
	}
	s.worksAt(ctx, s.setup.Source)
	v := s.verdict(ctx)
	require.NoError(s.t, v.Err())
	for _, m := range v.Moves {
		require.Zero(s.t, m.MostAborts(), m.Aborts)
	}
	s.same(ctx, s.l.CopyAddr(), s.l.Front())
	require.NotRegexp(s.t, `aligned.*live=true anew=true`, s.l.Log(), "nothing is copied anew")
}

func TestCrowdW3W4W5W16ThereAndBack(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	newCrowdSite(ctx, t, crowd.Twenty(), testkafka.Options{}, testkafka.Options{}).thereAndBack(ctx, 2)
}
