package check

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// A topic that the ledger has under another mirror's name: most often the
// mirror was renamed. serve would refuse it, so check says so.
func TestRenamedMirror(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D")
		create(t, src, "orders", 1)
		create(t, dst, "orders", 0)
		putRecord(t, dst, &ledger.PartitionState{
			Mirror: "old", Topic: "orders", State: epoch.StateLogAlignment, Desired: epoch.StateMirroring, StateEpoch: 1, Lineage: "l",
		})
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Fail, "dc1", "ledger",
			`[orders] belong to mirror "old" in the ledger: was this mirror renamed?`)
	})
}

// Failback: the topic here holds records, and the source's ledger says that it
// has mirrored them from here. They are taken over, so check is not to call
// them foreign: its remedy for those is to delete them.
func TestFailback(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D")
		create(t, src, "orders", 3)
		create(t, dst, "orders", 5)
		rec := &ledger.PartitionState{
			Mirror:     "there",
			Topic:      "orders",
			TopicID:    topicID(t, src),
			State:      epoch.StateStopped,
			Desired:    epoch.StateStopped,
			StateEpoch: 1,
			Lineage:    "l",
			Pairs:      []ledger.LastMirrored{{Cluster: "D", TopicID: topicID(t, dst), LME: 0, LMO: 3}},
		}
		putRecord(t, src, rec)
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Fail, "dc1", "destination topics",
			"[orders] were mirrored by the source from here, and it is read without its Lockstep")

		asLockstep(t, src)
		fs := Run(t.Context(), parse(t, src, dst, "19100-19149"))
		require.False(t, Failed(fs), "%v", fs)
		find(t, fs, Warn, "dc1", "destination topics",
			"[orders] were mirrored by the source from here: they are taken over when the mirror starts, with what both sides share. That hides 2 offsets that only this side has")

		rec.TopicID[0]++ // what the ledger speaks of is not the topic of today
		rec.StateEpoch++
		putRecord(t, src, rec)
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Fail, "dc1",
			"destination topics", "[orders] hold records of another origin")
	})
}

// A peer stands in front of the cluster that clients use, so its check must not advise to delete their topics.
func TestPeerBeforeTheFirstSwitch(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D")
		create(t, src, "orders", 3)
		create(t, dst, "orders", 5)
		rec := &ledger.PartitionState{
			Mirror: "there", Topic: "orders", TopicID: topicID(t, src), SourceCluster: "D",
			State: epoch.StateLogAlignment, Desired: epoch.StateMirroring, StateEpoch: 1, Lineage: "l",
		}
		putRecord(t, src, rec)
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Fail, "dc1", "destination topics", "read without its Lockstep")

		asLockstep(t, src)
		fs := Run(t.Context(), parse(t, src, dst, "19100-19149"))
		require.False(t, Failed(fs), "%v", fs)
		find(t, fs, OK, "dc1", "destination topics", "[orders] are mirrored by the source from here")

		rec.SourceCluster = "another"
		rec.StateEpoch++
		putRecord(t, src, rec)
		find(t, Run(t.Context(), parse(t, src, dst, "19100-19149")), Fail, "dc1",
			"destination topics", "[orders] hold records of another origin")
	})
}

// asLockstep lets a cluster say that it is a Lockstep.
func asLockstep(t testing.TB, c *kfake.Cluster) {
	cl := fakekafka.Client(t, c)
	ask := kmsg.NewPtrApiVersionsRequest()
	ask.ClientSoftwareName, ask.ClientSoftwareVersion = "test", "test"
	own, err := ask.RequestWith(t.Context(), cl)
	require.NoError(t, err)
	f := kmsg.NewApiVersionsResponseSupportedFeature()
	f.Name = kconn.LockstepFeature
	f.MinVersion = 1
	f.MaxVersion = 1
	own.SupportedFeatures = append(own.SupportedFeatures, f)
	c.ControlKey(int16(kmsg.ApiVersions), func(req kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		resp := *own
		resp.Version = req.GetVersion()
		return &resp, nil, true
	})
}

func topicID(t testing.TB, c *kfake.Cluster) ledger.ID {
	cl := fakekafka.Client(t, c)
	ts, err := kadm.NewClient(cl).ListTopics(t.Context(), "orders")
	require.NoError(t, err)
	return ledger.ID(ts["orders"].ID)
}

// putRecord writes a record into a cluster's ledger.
func putRecord(t testing.TB, c *kfake.Cluster, r *ledger.PartitionState) {
	opts := fakekafka.Options(t, c.ListenAddrs())
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(cl), 0))
	v := ledger.NewView(ledger.ViewOptions{Client: opts})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- v.Run(ctx) }()
	require.NoError(t, v.WaitReady(ctx))
	w, err := ledger.NewWriter(ledger.WriterOptions{Client: opts, View: v})
	require.NoError(t, err)
	defer w.Close()
	require.NoError(t, w.Acquire(ctx, ledger.PartitionOf(r.Topic, r.Partition)))
	require.NoError(t, w.Put(ctx, r))
	cancel()
	require.NoError(t, <-done)
}
