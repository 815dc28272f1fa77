package ledger

import (
	"context"
	"log/slog"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// namedCluster has the given topics with so many partitions. Its user may do everything on the names in rights.
func namedCluster(t testing.TB, topics map[string]int32, rights ...string) (*kfake.Cluster, []kgo.Opt, *kgo.Client) {
	var acls []kfake.ACL
	for _, name := range rights {
		acls = append(acls, kfake.ACL{
			Resource:  kmsg.ACLResourceTypeTopic,
			Name:      name,
			Pattern:   kmsg.ACLResourcePatternTypeLiteral,
			Operation: kmsg.ACLOperationAll,
			Allow:     true,
		})
	}
	fake := fakekafka.Start(t, kfake.NumBrokers(1), kfake.EnableSASL(), kfake.EnableACLs(),
		kfake.Superuser("PLAIN", "admin", "admin"), kfake.User("PLAIN", "u", "p", acls...))
	for name, n := range topics {
		configs := map[string]string{"cleanup.policy": "compact"}
		if n < 0 {
			n, configs["kfake.is_internal"] = -n, "true"
		}
		require.NoError(t, fake.CreateTopic(name, n, configs))
	}
	opts := fakekafka.Options(t, fake.ListenAddrs(), kgo.SASL(plain.Auth{User: "u", Pass: "p"}.AsMechanism()))
	cl, err := kgo.NewClient(append(opts, kgo.DisableIdempotentWrite())...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return fake, opts, cl
}

func partitionsByName(fake *kfake.Cluster) map[string]int32 {
	out := map[string]int32{}
	for _, name := range Names() {
		if fake.TopicInfo(name) != nil {
			out[name] = int32(len(fake.PartitionInfos(name)))
		}
	}
	return out
}

func TestWhichName(t *testing.T) {
	type topics = map[string]int32 // a negative number makes the topic Kafka's own
	const own, former, unknown = Topic, FormerTopic, "unknown"
	both := []string{own, former}
	for name, c := range map[string]struct {
		has    topics
		rights []string
		before string // what a reader finds
		after  string // and what four instances that start at once agree on
		made   topics
	}{
		"a new installation":                  {nil, both, "", own, topics{own: 50}},
		"its topic was created by hand":       {topics{own: 50}, both, own, own, nil},
		"an existing installation":            {topics{former: 50}, both, former, former, nil},
		"its new topic waits for the move":    {topics{former: 50, own: 50}, both, former, former, nil},
		"the new ledger was lost":             {topics{former: 1}, both, "", own, topics{own: 50}},
		"Kafka's own topic":                   {topics{former: -50}, both, "", own, topics{own: 50}},
		"old rights, existing":                {topics{former: 50}, []string{former}, former, former, nil},
		"old rights, new or lost":             {nil, []string{former}, "", former, topics{former: 50}},
		"old rights on a new installation":    {topics{former: 1, own: 50}, []string{former}, unknown, unknown, nil},
		"old rights beside Kafka's own topic": {topics{former: -50}, []string{former}, unknown, unknown, nil},
		"only new rights":                     {nil, []string{own}, unknown, own, topics{own: 50}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				fake, _, cl := namedCluster(t, c.has, c.rights...)
				locate := func() string {
					name, err := Locate(t.Context(), cl)
					if err != nil {
						require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
						return unknown
					}
					return name
				}
				require.Equal(t, c.before, locate())
				want := partitionsByName(fake)
				var g errgroup.Group
				for range 4 {
					g.Go(func() error { return EnsureTopic(t.Context(), kadm.NewClient(cl), 1) })
				}
				require.Equal(t, c.after == unknown, g.Wait() != nil)
				require.Equal(t, c.after, locate())
				maps.Copy(want, c.made)
				require.Equal(t, want, partitionsByName(fake))
			})
		})
	}
}

func TestTwoLedgersAreNotBelieved(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		fake, opts, cl := namedCluster(t, map[string]int32{Topic: Partitions}, Names()...)
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: Topic, Key: []byte(InstanceKey("gone"))}).FirstErr())
		require.NoError(t, EnsureTopic(t.Context(), kadm.NewClient(cl), 1))

		c := &cluster{t: t}
		ctx, cancel := context.WithCancel(c.ctx())
		o := ViewOptions{Client: opts, Logger: slog.New(slog.DiscardHandler)}
		guarded := o
		guarded.Guard = func(_ context.Context, vouch func()) { vouch() }
		v := NewView(guarded)
		var g errgroup.Group
		g.Go(func() error { return v.Run(ctx) })
		c.until(ctx, v.Fresh)

		require.NoError(t, fake.CreateTopic(FormerTopic, Partitions, nil))
		c.until(ctx, func() bool { return !v.Fresh() })
		require.False(t, v.Gone())
		_, err := ReadOnce(ctx, o)
		require.True(t, IsTwoLedgers(err), "%v", err)
		require.True(t, IsTwoLedgers(EnsureTopic(ctx, kadm.NewClient(cl), 1)))
		late := NewView(guarded)
		g.Go(func() error { return late.Run(ctx) })
		c.until(ctx, late.twoLedgers.Load)
		require.False(t, late.Fresh())

		_, err = kadm.NewClient(cl).DeleteTopic(ctx, FormerTopic)
		require.NoError(t, err)
		c.until(ctx, v.Fresh)
		c.until(ctx, late.Fresh)
		cancel()
		require.NoError(t, g.Wait())
	})
}

// A move fences the owners. An owner that took its partition back would fence the move in turn.
func TestNobodyFencesAMove(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := newFake(t)
		c.ensure()
		ctx, n := c.ctx(), PartitionOf("orders", 0)
		v := c.view(ViewOptions{Guard: func(_ context.Context, vouch func()) { vouch() }})
		owner, mover := c.writer(v), c.writer(c.view(ViewOptions{Topic: Topic}))
		require.NoError(t, owner.Acquire(ctx, n))
		require.NoError(t, owner.Put(ctx, newRecord(0)))

		_, err := c.adm.CreateTopic(ctx, Partitions, 1, nil, FormerTopic)
		require.NoError(t, err)
		c.until(ctx, v.twoLedgers.Load)
		require.NoError(t, mover.Acquire(ctx, n))

		soon, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		refused := owner.Acquire(soon, n)
		require.NoError(t, mover.Put(ctx, newRecord(0).Next()))
		require.ErrorIs(t, refused, errTwoLedgers)

		_, err = c.adm.DeleteTopic(ctx, FormerTopic)
		require.NoError(t, err)
		c.until(ctx, v.Fresh)
		require.NoError(t, owner.Acquire(ctx, n), "the move was given up")
	})
}
