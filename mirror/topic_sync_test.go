package mirror

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// syncedByHand mirrors topic t and syncs only when syncNow is called.
func syncedByHand(t *testing.T, src, dst *kfake.Cluster) (*managed, *source) {
	t.Helper()
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
	x := startManagedWith(t, src, dst, func(o *MirrorOptions) { o.Refresh = time.Hour }, "t")
	eventually(t, "mirrored", func() bool { return x.state("t", 0) == epoch.StateMirroring })
	return x, x.m.sources[0]
}

// A destination that forbids the source brokers' retention still gets the records.
func TestRefusedInheritedConfigIsAWarning(t *testing.T) {
	src, dst := fakeCluster(t, kfake.SeedTopics(1, "t")), fakeCluster(t)
	src.ControlKey(int16(kmsg.DescribeConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
		src.KeepControl()
		topic := kmsg.DescribeConfigsResponseResource{ResourceName: "t", Configs: []kmsg.DescribeConfigsResponseResourceConfig{
			{Name: "cleanup.policy", Value: new("delete"), Source: kmsg.ConfigSourceDefaultConfig},
			{Name: "retention.ms", Value: new("-1"), Source: kmsg.ConfigSourceStaticBrokerConfig},
		}}
		return &kmsg.DescribeConfigsResponse{Version: q.GetVersion(), Resources: []kmsg.DescribeConfigsResponseResource{topic}}, nil, true
	})
	var allowed atomic.Bool
	dst.Control(func(q kmsg.Request) (kmsg.Response, error, bool) {
		dst.KeepControl()
		code, words := kerr.PolicyViolation.Code, new("a week at most")
		switch q := q.(type) {
		case *kmsg.CreateTopicsRequest:
			if q.Topics[0].Topic == "t" && slices.ContainsFunc(q.Topics[0].Configs, func(c kmsg.CreateTopicsRequestTopicConfig) bool { return c.Name == "retention.ms" }) {
				return &kmsg.CreateTopicsResponse{Version: q.Version, Topics: []kmsg.CreateTopicsResponseTopic{{Topic: "t", ErrorCode: code, ErrorMessage: words}}}, nil, true
			}
		case *kmsg.IncrementalAlterConfigsRequest:
			if !allowed.Load() {
				refusal := kmsg.IncrementalAlterConfigsResponseResource{ResourceName: "t", ErrorCode: code, ErrorMessage: words}
				return &kmsg.IncrementalAlterConfigsResponse{Version: q.Version, Resources: []kmsg.IncrementalAlterConfigsResponseResource{refusal}}, nil, true
			}
		}
		return nil, nil, false
	})
	x, s := syncedByHand(t, src, dst)
	warnings := func() []Warning {
		require.NoError(t, s.syncNow(t.Context()))
		return slices.DeleteFunc(x.m.Warnings(), func(w Warning) bool { return w.Kind != "configs" })
	}
	ws := warnings()
	require.Len(t, ws, 1)
	require.Regexp(t, "retention.ms=-1 is in force on the source.*a week at most", ws[0].Text)
	rows, _ := x.m.Topics()
	require.Empty(t, rows)
	allowed.Store(true)
	require.Empty(t, warnings())
}

// A source without topic ids may add partitions, but not to a topic that it has created again.
func TestRecreatedWithoutTopicIDs(t *testing.T) {
	src, dst := fakeCluster(t, kfake.SeedTopics(1, "t"), kfake.MaxVersions(kversion.V2_7_0())), fakeCluster(t)
	cl := fakeClient(t, src)
	there := kadm.NewClient(cl)
	require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
	x, s := syncedByHand(t, src, dst)
	eventually(t, "the record", func() bool { return mirroredEnd(x.view.Partition("t", 0)) == 1 })
	_, err := there.UpdatePartitions(t.Context(), 2, "t")
	require.NoError(t, err)
	require.NoError(t, s.syncNow(t.Context()))
	eventually(t, "the added partition", func() bool { return x.state("t", 1) == epoch.StateMirroring })

	_, err = there.DeleteTopic(t.Context(), "t")
	require.NoError(t, err)
	_, err = there.CreateTopic(t.Context(), 4, 1, nil, "t")
	require.NoError(t, err)
	require.NoError(t, s.syncNow(t.Context()))
	rows, _ := x.m.Topics()
	require.Len(t, rows, 1)
	require.Equal(t, reasonRecreated, rows[0].Reason)
	require.Nil(t, x.view.Partition("t", 2))
}

func TestRetentionLoss(t *testing.T) {
	const none = topicrules.Unlimited
	keeps := func(ms, bytes int64) topicrules.Retention { return topicrules.Retention{Millis: ms, Bytes: bytes} }
	for name, x := range map[string]struct {
		exact       bool
		src, dst    topicrules.Retention
		young, kept int64 // the source begins at 10 and the destination at 100
	}{
		"source keeps all":          {true, keeps(none, none), keeps(7, none), 10, 10},
		"source keeps the newer":    {true, keeps(20, none), keeps(7, none), 60, 60},
		"expired on both sides":     {true, keeps(7, none), keeps(7, none), 150, 100},
		"config corrected too late": {true, keeps(20, none), keeps(20, none), 60, 60},
		"perhaps only a hole":       {false, keeps(7, none), keeps(7, none), 60, 100},
		"equal size limits":         {true, keeps(none, 9), keeps(none, 9), 10, 100},
		"lower size limit":          {true, keeps(none, 9), keeps(none, 5), 10, 10},
	} {
		require.Equal(t, retentionLoss{10, x.kept, 100}, lossOf(logFront{deleted: 100, exact: x.exact}, 10, x.young, x.src, x.dst), name)
	}
}

// A stop learns of a deletion that is newer than the last periodic comparison.
func TestRetentionIsComparedOnDemand(t *testing.T) {
	src, dst := fakeCluster(t, kfake.SeedTopics(1, "t")), fakeCluster(t)
	cl := fakeClient(t, src)
	for range 5 {
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
	}
	x, s := syncedByHand(t, src, dst)
	eventually(t, "the records", func() bool { return mirroredEnd(x.view.Partition("t", 0)) == 5 })
	var below kadm.Offsets
	below.AddOffset("t", 0, 3, -1)
	_, err := kadm.NewClient(fakeClient(t, dst)).DeleteRecords(t.Context(), below)
	require.NoError(t, err)
	w := s.retention.Load()
	require.NoError(t, w.rounds.another(t.Context(), w.wake))
	ws := slices.DeleteFunc(x.m.Warnings(), func(w Warning) bool { return w.Kind != "retention" })
	require.Len(t, ws, 1)
	require.Contains(t, ws[0].Text, "3 offsets that the source still keeps, in 1 partition (partition 0: 0 to 2)")
}
