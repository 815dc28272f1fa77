package groups

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// shifted is a destination whose log has every record 100 offsets further on.
type shifted struct {
	err  error
	lost int64 // takes from that distance
	end  int64 // of the physical log, unless it is 0
}

func (s *shifted) Physical(_ context.Context, _ partkey.Key, _ *epoch.Log, v int64) (int64, error) {
	return v + 100 - s.lost, s.err
}

func (s *shifted) Virtual(_ context.Context, _ partkey.Key, _ *epoch.Log, p int64) (int64, error) {
	if s.end > 0 && p > s.end {
		return BeyondEnd, s.err
	}
	return p - 100 + s.lost, s.err
}

func alterShareAt(t testing.TB, cl requester, group, topic string, offset int64) {
	t.Helper()
	p := kmsg.NewAlterShareGroupOffsetsRequestTopicPartition()
	p.StartOffset = offset
	x := kmsg.NewAlterShareGroupOffsetsRequestTopic()
	x.Topic, x.Partitions = topic, append(x.Partitions, p)
	req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	req.GroupID, req.Topics = group, append(req.Topics, x)
	r, err := req.RequestWith(t.Context(), cl)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(r.ErrorCode))
	require.NoError(t, kerr.ErrorForCode(r.Topics[0].Partitions[0].ErrorCode))
}

type requester interface {
	Request(context.Context, kmsg.Request) (kmsg.Response, error)
}

// Where share groups start follows, as the destination's own log has it: clamped, not moved back when only the group
// here has moved on, and with no request when nothing changed. What can't be looked up, or the broker refuses, is named.
func TestGroupShareSync(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		log := &shifted{}
		r.s.o.Translator = log
		r.bounds("t", 0, func(b *Bounds) { b.Start = 10 })
		src, dst := fakeClient(t, r.src), fakeClient(t, r.dst)
		for range 100 { // so that the groups have a lag
			require.NoError(t, src.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
		}
		here := func(group string) int64 {
			t.Helper()
			g := kmsg.NewDescribeShareGroupOffsetsRequestGroup()
			g.GroupID = group
			req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
			req.Groups = append(req.Groups, g)
			a, err := req.RequestWith(t.Context(), dst)
			require.NoError(t, err)
			for _, x := range a.Groups[0].Topics {
				return x.Partitions[0].StartOffset
			}
			return -1
		}
		for group, at := range map[string]int64{"s": 50, "low": 3, "high": 5000, "not-this": 7} {
			alterShareAt(t, src, group, "t", at)
		}
		r.cycle()
		require.EqualValues(t, 150, here("s"))
		require.EqualValues(t, 110, here("low"))
		require.EqualValues(t, 1100, here("high"))
		require.EqualValues(t, -1, here("not-this"), "excluded")
		st := r.state("s", "t", 0)
		require.Equal(t, Synced, st.Reason)
		require.EqualValues(t, 50, st.SourceOffset)
		require.EqualValues(t, 50, st.DestinationOffset, "the source's offset for both")
		require.EqualValues(t, 950, st.Lag)

		alters := &r.requests[1][kmsg.AlterShareGroupOffsets]
		n := alters.Load()
		r.cycle()
		require.Equal(t, n, alters.Load(), "nothing changed")

		alterShareAt(t, dst, "s", "t", 180) // it went on here
		r.clock = r.clock.Add(r.s.o.Interval)
		r.cycle()
		require.Equal(t, ClientCommitted, r.state("s", "t", 0).Reason)
		require.EqualValues(t, 180, here("s"))
		alterShareAt(t, src, "s", "t", 90) // the source passes it
		r.cycle()
		require.Equal(t, Synced, r.state("s", "t", 0).Reason)
		require.EqualValues(t, 190, here("s"))
		alterShareAt(t, src, "s", "t", 70) // the source's own goes back
		r.cycle()
		require.EqualValues(t, 170, here("s"))

		log.err = errors.New("no leader")
		alterShareAt(t, src, "s", "t", 75)
		r.cycle()
		require.Equal(t, NotReady, r.state("s", "t", 0).Reason)
		require.Contains(t, r.state("s", "t", 0).Error, "no leader")
		log.err = nil
		r.clock = r.clock.Add(time.Minute)
		r.cycle()
		require.Equal(t, Synced, r.state("s", "t", 0).Reason)
		require.EqualValues(t, 175, here("s"))

		deleted, err := kadm.NewClient(src).DeleteGroup(t.Context(), "low")
		require.NoError(t, errors.Join(err, deleted.Err))
		for range 2 {
			r.clock = r.clock.Add(r.s.o.Interval)
			r.cycle()
		}
		require.EqualValues(t, -1, here("low"), "the copy of a deleted group is deleted")
		require.EqualValues(t, 1100, here("high"))

		// A group of that name that is of another kind here, the other way round too.
		r.commit(r.b, "other", "t", 0, 1, -1)
		alterShareAt(t, src, "other", "t", 20)
		alterShareAt(t, dst, "another", "t", 120)
		r.commit(r.a, "another", "t", 0, 20, -1)
		r.cycle()
		for _, g := range []string{"other", "another"} {
			require.Equal(t, Refused, r.state(g, "t", 0).Reason, g)
			require.NotEmpty(t, r.state(g, "t", 0).Error, g)
		}
	})
}

// shareRig has a share group "s" on the source, whose start in the only partition the test dictates.
type shareRig struct {
	*groupRig
	log   *shifted
	start atomic.Int64
	done  atomic.Bool // it has no lag
}

func newShareRig(t *bubble.T, records int) *shareRig {
	r := &shareRig{groupRig: newGroupRig(t, 1, "t"), log: &shifted{}}
	r.s.o.Translator = r.log
	src := fakeClient(t, r.src)
	for range records {
		require.NoError(t, src.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
	}
	alterShareAt(t, src, "s", "t", 0)
	r.src.ControlKey(int16(kmsg.DescribeShareGroupOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
		r.src.KeepControl()
		lag := int64(1)
		if r.done.Load() {
			lag = 0
		}
		resp := req.ResponseKind().(*kmsg.DescribeShareGroupOffsetsResponse)
		resp.Groups = []kmsg.DescribeShareGroupOffsetsResponseGroup{{
			GroupID: "s",
			Topics: []kmsg.DescribeShareGroupOffsetsResponseGroupTopic{{
				Topic:      "t",
				Partitions: []kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{{StartOffset: r.start.Load(), Lag: lag}},
			}},
		}}
		return resp, nil, true
	})
	return r
}

// after returns the physical start on the destination once the source has shown a start for a while, or -1.
func (r *shareRig) after(t *bubble.T, start int64) int64 {
	r.start.Store(start)
	for range 2 {
		r.clock = r.clock.Add(r.s.o.Interval)
		r.cycle()
	}
	described, err := kadm.NewClient(fakeClient(t, r.dst)).DescribeShareGroupOffsets(t.Context(), "s")
	require.NoError(t, err)
	if at, ok := described["s"].Offsets.Lookup("t", 0); ok {
		return at.StartOffset
	}
	return -1
}

// M12: a source tells no start before the first acknowledgement, nor while its share coordinator fails.
func TestAShareGroupWithoutAStart(t *testing.T) {
	bubble.Sub(t, "it begins at the end", func(t *bubble.T) {
		r := newShareRig(t, 7)
		r.bounds("t", 0, func(b *Bounds) { b.End, b.Position = 3, 3 })
		require.EqualValues(t, -1, r.after(t, -1), "not before the copy has got there")
		r.bounds("t", 0, func(b *Bounds) { b.End, b.Position = 1000, 1000 })
		require.EqualValues(t, 107, r.after(t, -1))
		require.NoError(t, fakeClient(t, r.src).ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
		require.EqualValues(t, 107, r.after(t, -1), "a member may hold the new record")
		require.EqualValues(t, 105, r.after(t, 5))
		require.EqualValues(t, 105, r.after(t, -1))
	})
	bubble.Sub(t, "the destination has a start", func(t *bubble.T) {
		r := newShareRig(t, 7)
		alterShareAt(t, fakeClient(t, r.dst), "s", "t", 102)
		require.EqualValues(t, 102, r.after(t, -1))
		require.Equal(t, Synced, r.state("s", "t", 0).Reason)
		require.EqualValues(t, 107, r.after(t, 7))
	})
	bubble.Sub(t, "it begins at the start", func(t *bubble.T) {
		r := newShareRig(t, 7)
		set := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "s",
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}},
		}}}
		_, err := set.RequestWith(t.Context(), fakeClient(t, r.src))
		require.NoError(t, err)
		require.EqualValues(t, -1, r.after(t, -1))
	})
}

// M12: a broker's stored start lags by an acknowledgement. A group that is done with everything gets nothing again.
func TestAShareGroupWithoutLag(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newShareRig(t, 0)
		require.EqualValues(t, 150, r.after(t, 50))
		r.done.Store(true)
		require.EqualValues(t, 1100, r.after(t, 50))
	})
}

// A partition may become ready just after a cycle. The verdict must not be green before its groups have their offsets.
func TestNoTimeIsVouchedForBeforeAPartitionsFirstOffsets(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t", "u")
		r.s.o.Translator = &shifted{}
		alterShareAt(t, fakeClient(t, r.src), "s", "u", 0)
		k := partkey.Of("u", 0)
		ready := r.looks[k]
		r.looks[k] = PartitionView{Why: NotReady}
		r.cycle()
		require.Zero(t, r.s.SyncedUntil().Safe)
		r.looks[k] = ready
		r.cycle()
		require.Equal(t, Synced, r.state("s", "u", 0).Reason)
		require.NotZero(t, r.s.SyncedUntil().Safe)
	})
}

// M12: the destination loses its tail, and the records come again at lower offsets. A start must not stay above them.
func TestAShareGroupsStartAfterALoss(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newShareRig(t, 0)
		require.EqualValues(t, 150, r.after(t, 50))
		r.log.lost = 10
		require.EqualValues(t, 140, r.after(t, 50), "no client has moved the group")
		r.log.lost, r.log.end = 20, 130
		r.bounds("t", 0, func(b *Bounds) { b.End, b.Position = 50, 50 })
		require.EqualValues(t, 130, r.after(t, 50), "the start lies beyond the log")
	})
}
