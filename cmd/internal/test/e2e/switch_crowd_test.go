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

// crowdSite is a crowd of clients at the front of b, which mirrors from the cluster of a.
type crowdSite struct {
	*crowd.Crowd
	t          *testing.T
	a, b       *e2e.Side
	partitions int
}

// newCrowdSite starts the clusters and creates the topics.
func newCrowdSite(ctx context.Context, t *testing.T, clients []crowd.Client, a, b testkafka.Options, changes ...func(*crowd.Options)) crowdSite {
	t.Helper()
	testkafka.Require(t, "python3")
	side := func(name string, o testkafka.Options) *e2e.Side {
		o.Name, o.Props = name, steady
		return e2e.NewSide(t, &binary, name, testkafka.Start(t, o))
	}
	s, dir := crowdSite{t: t, a: side("a", a), b: side("b", b)}, t.TempDir()
	if keep := os.Getenv("LOCKSTEP_KEEP_LOGS"); keep != "" {
		dir = filepath.Join(keep, t.Name())
		require.NoError(t, os.MkdirAll(dir, 0o755))
	}
	o := crowd.Options{
		Clients: clients, Dir: dir, Prefix: "crowd", Partitions: crowdPartitions, Tick: 400 * time.Millisecond, Burst: 2, Patience: 2 * time.Minute,
	}
	for _, change := range changes {
		change(&o)
	}
	var err error
	s.partitions = o.Partitions
	s.Crowd, err = crowd.New(ctx, o)
	require.NoError(t, err)
	t.Cleanup(func() {
		if s.Close(); t.Failed() {
			t.Log(s.Tail())
		}
	})
	require.NoError(t, s.CreateTopics(ctx, s.a.Cluster.Bootstrap()))
	s.b.AddFront("dc1")
	return s
}

// wayBack starts the Lockstep in front of the old cluster.
func (s crowdSite) wayBack() {
	s.a.Mirrors("dc1", s.b.Bootstrap(), s.Topics())
	s.a.Up()
}

// begin starts b with a source and further lines of its mirror, and then the clients.
func (s crowdSite) begin(ctx context.Context, source string, lines ...string) {
	s.t.Helper()
	s.b.Mirrors("dc1", source, s.Topics(), lines...)
	s.b.Up()
	for _, topic := range s.Topics() {
		s.b.WaitState(ctx, topic, s.partitions, "MIRRORING")
	}
	require.NoError(s.t, s.Start(s.b.Front()))
	s.worksAt(ctx, s.a)
}

// worksAt waits until every client works. The groups' commits prove which cluster they use, and that they are members.
func (s crowdSite) worksAt(ctx context.Context, side *e2e.Side) {
	s.t.Helper()
	require.NoError(s.t, s.Progress(ctx))
	require.NoError(s.t, s.Committed(ctx, side.Cluster.Bootstrap()))
}

func (s crowdSite) move(ctx context.Context, flags ...string) {
	s.t.Helper()
	s.Mark()
	s.b.Switch(ctx, flags...)
}

func (s crowdSite) verdict(ctx context.Context) crowd.Verdict {
	s.t.Helper()
	v, err := s.Judge(ctx, s.b.Front())
	require.NoError(s.t, err)
	for i, m := range v.Moves {
		s.t.Logf("move %d: %v\n%v\n%v", i+1, m, m.Producers, m.Consumers)
	}
	return v
}

// same waits until the follower has all that the leader has, and compares them.
func (s crowdSite) same(ctx context.Context, follower, leader string) {
	s.t.Helper()
	for _, topic := range s.Topics() {
		for p := range int32(s.partitions) {
			s.b.Same(ctx, follower, leader, topic, p)
		}
	}
}

// thereAndBack switches by turns, with a Lockstep on both sides. In the first round trip the groups settle on each side.
// Later ones don't wait for that, so some members come back before they have noticed that they were away.
func (s crowdSite) thereAndBack(ctx context.Context, roundTrips int) {
	s.wayBack()
	s.begin(ctx, s.a.Bootstrap(), s.a.SourceAdmin())
	s.move(ctx)
	s.worksAt(ctx, s.b)
	s.move(ctx, "--back")
	for range roundTrips - 1 {
		require.NoError(s.t, s.Progress(ctx))
		s.move(ctx)
		require.NoError(s.t, s.Progress(ctx))
		s.move(ctx, "--back")
	}
	s.worksAt(ctx, s.a)
	v := s.verdict(ctx)
	require.NoError(s.t, v.Err())
	for _, m := range v.Moves {
		require.Zero(s.t, m.MostAborts(), m.Aborts)
	}
	s.same(ctx, s.b.Bootstrap(), s.a.Bootstrap())
	require.NotRegexp(s.t, `aligned.*live=true anew=true`, s.a.Log()+s.b.Log(), "nothing is copied anew")
}

func TestCrowdW3W4W5W16ThereAndBack(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	newCrowdSite(ctx, t, crowd.Twenty(), testkafka.Options{}, testkafka.Options{}).thereAndBack(ctx, 2)
}
