package virtual

import (
	"context"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// sharer is a member of a share group, on a connection of its own.
type sharer struct {
	t      require.TestingT
	b      *bench
	broker *proxytest.ShareBroker
	name   string
	id     [16]byte
	st     *ConnState
	epoch  int32
	has    map[int64]bool // its offsets, and whether each has a record
	counts map[int64]int16
}

func newSharer(t require.TestingT, b *bench, broker *proxytest.ShareBroker, name string, id [16]byte) *sharer {
	return &sharer{t: t, b: b, broker: broker, name: name, id: id, st: &ConnState{}, has: map[int64]bool{}, counts: map[int64]int16{}}
}

func shareBench(t *testing.T) (*bench, *proxytest.History, *sharer) {
	b, h := chainBench(t)
	return b, h, newSharer(t, b, proxytest.NewShareBroker(b.Broker), "a", b.SetTopicID("m", 1))
}

func (m *sharer) fetchRequest(most int32, acks ...acknowledgement) *kmsg.ShareFetchRequest {
	q := kmsg.NewPtrShareFetchRequest()
	q.Version = 2
	q.GroupID = new("g")
	q.MemberID = &m.name
	q.ShareSessionEpoch = m.epoch
	q.MaxRecords = most
	q.MaxWaitMillis = 500
	p := kmsg.ShareFetchRequestTopicPartition{}
	if m.epoch == 0 || len(acks) > 0 {
		for _, a := range acks {
			p.AcknowledgementBatches = append(p.AcknowledgementBatches, kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch(a))
		}
		q.Topics = []kmsg.ShareFetchRequestTopic{{TopicID: m.id, Partitions: []kmsg.ShareFetchRequestTopicPartition{p}}}
	}
	m.b.st = m.st
	return q
}

// went reports whether the session goes on after a response.
func (m *sharer) went(code int16) bool {
	m.epoch++
	if code != 0 {
		require.Equal(m.t, kerr.ShareSessionNotFound.Code, code)
		m.epoch = 0
		clear(m.has)
	}
	return code == 0
}

// fetch returns the records that a client would hand to its application, and the partition's response.
func (m *sharer) fetch(most int32, acks ...acknowledgement) (got []proxytest.VisibleRecord, a kmsg.ShareFetchResponseTopicPartition) {
	r := respond[*kmsg.ShareFetchResponse](m.b, m.fetchRequest(most, acks...))
	if !m.went(r.ErrorCode) || len(r.Topics) == 0 {
		return nil, a
	}
	require.Equal(m.t, m.id, r.Topics[0].TopicID)
	a = r.Topics[0].Partitions[0]
	require.NotNil(m.t, a.Records, "a Java client can't read null records")
	records, _ := readBatches(m.t, a.Records)
	last := int64(-1)
	for _, span := range a.AcquiredRecords {
		require.Greater(m.t, span.FirstOffset, last)
		for last = span.FirstOffset - 1; last < span.LastOffset; {
			last++
			i := slices.IndexFunc(records, func(r proxytest.VisibleRecord) bool { return r.V == last })
			m.has[last], m.counts[last] = i >= 0, span.DeliveryCount
			if i >= 0 {
				got = append(got, records[i])
			}
		}
	}
	return got, a
}

func (m *sharer) acknowledge(acks ...acknowledgement) int16 {
	q := kmsg.NewPtrShareAcknowledgeRequest()
	q.Version = 2
	q.GroupID = new("g")
	q.MemberID = &m.name
	q.ShareSessionEpoch = m.epoch
	q.Topics = []kmsg.ShareAcknowledgeRequestTopic{
		{TopicID: m.id, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{AcknowledgementBatches: acks}}},
	}
	m.b.st = m.st
	r := respond[*kmsg.ShareAcknowledgeResponse](m.b, q)
	if !m.went(r.ErrorCode) {
		return r.ErrorCode
	}
	return r.Topics[0].Partitions[0].ErrorCode
}

// finish builds the acknowledgements of what the member has. choose returns -1 to keep a record.
func (m *sharer) finish(choose func(v int64) int8) (acks []acknowledgement) {
	var offsets []int64
	for v := range m.has {
		offsets = append(offsets, v)
	}
	slices.Sort(offsets)
	for _, v := range offsets {
		t := proxytest.Gap
		if m.has[v] {
			t = choose(v)
		}
		if t < 0 {
			continue
		} else if t != proxytest.Renew {
			delete(m.has, v)
		}
		if n := len(acks) - 1; n >= 0 && acks[n].LastOffset == v-1 {
			acks[n].LastOffset, acks[n].AcknowledgeTypes = v, append(acks[n].AcknowledgeTypes, t)
		} else {
			acks = append(acks, ack(v, v, t))
		}
	}
	for i, a := range acks {
		if same := slices.Compact(slices.Clone(a.AcknowledgeTypes)); len(same) == 1 {
			acks[i].AcknowledgeTypes = same
		}
	}
	return acks
}

func ack(first, last int64, types ...int8) acknowledgement {
	return acknowledgement{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
}

func delivered(records []proxytest.VisibleRecord) (out []int64) {
	for _, r := range records {
		out = append(out, r.V)
	}
	return out
}

// drawShareStep is drawStep without losses, after which a share group skips records on any cluster.
func drawShareStep(t *rapid.T, h *proxytest.History) {
	h.Time++ // so that a record's time names its batch
	switch op := rapid.IntRange(0, 10).Draw(t, "op"); {
	case op == 0 && h.Native:
		h.FailBack(rapid.SampledFrom(h.TruncationPoints()).Draw(t, "cut"))
	case op == 1 && h.Native:
		h.Transact(false, 2, 1)
	case op == 2 && h.Native:
		h.Part.SetLeaderEpoch(h.Part.Epoch + 1)
	case h.Native:
		h.Write(rapid.IntRange(1, 4).Draw(t, "n"), -1, false)
	case op == 0:
		h.SourceEpoch++
		h.Truncate(rapid.SampledFrom(h.TruncationPoints()).Draw(t, "cut"))
	case op == 1:
		h.FailOver(rapid.Int64Range(0, 2).Draw(t, "tail"), 100)
	case op == 2:
		h.WriteDirectly(rapid.IntRange(1, 6).Draw(t, "n"))
	case op == 3 && h.Gen() > 1:
		h.LandDelayed(rapid.Int16Range(1, h.Gen()-1).Draw(t, "gen"), 2)
	case op == 4:
		h.Elect()
	case op == 5:
		h.AppendHoles(1, 8, rapid.SampledFrom([][]int32{{0, 8}, {1, 2, 5}, {7}}).Draw(t, "kept")...)
	default:
		h.Append(rapid.IntRange(1, 4).Draw(t, "n"), rapid.SampledFrom([]int64{0, 0, 1, 300}).Draw(t, "hole"))
	}
}

// M12: two members take turns while the log grows and is truncated, and the ledger reaches their proxy late. They get only records that
// were visible, each visible record ends as its member has said, and the group's start reaches the log's end.
func TestM12ShareGroups(t *testing.T) {
	histories.Check(t, func(rt *rapid.T) {
		b := newBenchOn(t, rt)
		h := proxytest.NewHistory(rt, b.Broker.Part("m", 0))
		broker := proxytest.NewShareBroker(b.Broker)
		h.Publish(b.Destination)
		id := b.SetTopicID("m", 1)
		b.onWait = func() { h.Publish(b.Destination) }
		members := []*sharer{newSharer(rt, b, broker, "a", id), newSharer(rt, b, broker, "b", id)}
		name := func(r proxytest.VisibleRecord) string { return fmt.Sprint(r.V, r.Epoch, r.Time, r.Value) }
		wasLive, got := map[string]bool{}, map[string]bool{}
		verdict := func(v int64) int8 { return []int8{proxytest.Accept, proxytest.Accept, proxytest.Reject}[v%3] }
		turn := func(m *sharer, most int32, riding bool, choose func(int64) int8) {
			acks := m.finish(choose)
			if !riding && len(acks) > 0 {
				require.Zero(rt, m.acknowledge(acks...))
				acks = nil
			}
			records, a := m.fetch(most, acks...)
			require.Zero(rt, a.ErrorCode|a.AcknowledgeErrorCode)
			for _, r := range records {
				require.True(rt, wasLive[name(r)], "%+v was never live", r)
				got[name(r)] = true
			}
		}
		for range rapid.IntRange(0, 40).Draw(rt, "steps") {
			m, op := members[rapid.IntRange(0, 1).Draw(rt, "member")], rapid.IntRange(0, 9).Draw(rt, "step")
			switch {
			case op < 6:
				native := h.Native
				drawShareStep(rt, h)
				if native && !h.Native {
					h.Publish(b.Destination) // a failback waits for every instance (H10)
				}
				for _, r := range h.Visible {
					wasLive[name(r)] = true
				}
			case op < 9:
				turn(m, rapid.Int32Range(1, 9).Draw(rt, "most"), rapid.Bool().Draw(rt, "riding"), func(v int64) int8 {
					return rapid.SampledFrom([]int8{verdict(v), verdict(v), proxytest.Release, proxytest.Renew, -1}).Draw(rt, "type")
				})
			default:
				broker.Disconnect(m.name)
				*m = *newSharer(rt, b, broker, m.name, id)
			}
		}
		for n := 0; broker.Start(id) < h.Part.End(); n++ {
			require.Less(rt, n, 100, "the start stays at %d", broker.Start(id))
			turn(members[n%2], 20, true, verdict)
		}
		var before proxytest.VisibleRecord
		var p int64
		for i, r := range h.Visible {
			p++
			if i == 0 || r.P != before.P {
				p = r.P
			}
			before = r
			require.True(rt, got[name(r)], "%+v was skipped", r)
			require.Equal(rt, verdict(r.V), broker.At(id, p).Type, "%+v", r)
		}
	})
}

// Hidden records, records below the log's start and offsets that the cleaner has emptied cost no member anything, and a
// record that comes again has the broker's count.
func TestShareFetchPassesOverHiddenRecords(t *testing.T) {
	b, h, m := shareBench(t)
	h.WriteDirectly(3)
	h.Append(2, 5)
	h.Part.Batches = slices.Delete(h.Part.Batches, 1, 2) // offsets 4 to 8
	h.Log = h.Log.AdvanceStart(2)
	h.Publish(b.Destination)
	got, _ := m.fetch(100)
	require.Equal(t, []int64{2, 3, 9, 10, 11, 17, 18}, delivered(got))
	require.Len(t, m.has, 7, "the member need not acknowledge gaps")
	require.EqualValues(t, 2, m.broker.Start(m.id))
	got, _ = m.fetch(100, ack(2, 3, proxytest.Accept), ack(9, 11, proxytest.Accept), ack(17, 18, proxytest.Reject, proxytest.Release))
	require.Equal(t, []int64{18}, delivered(got))
	require.EqualValues(t, 2, m.counts[18])
	require.EqualValues(t, 16, m.broker.Start(m.id))
}

func TestShareAcknowledgeRefusesWhatTheMemberLacks(t *testing.T) {
	_, _, m := shareBench(t)
	m.fetch(4)
	for _, c := range []struct {
		want *kerr.Error
		acks []acknowledgement
	}{
		{kerr.InvalidRecordState, []acknowledgement{ack(0, 4, proxytest.Accept)}},
		{kerr.InvalidRecordState, []acknowledgement{ack(0, 1, proxytest.Accept), ack(900, 900, proxytest.Release)}},
		{kerr.InvalidRequest, []acknowledgement{ack(2, 3, proxytest.Accept), ack(0, 1, proxytest.Accept)}},
		{kerr.InvalidRequest, []acknowledgement{ack(0, 3, proxytest.Accept, proxytest.Accept)}},
		{kerr.InvalidRequest, []acknowledgement{ack(0, 3)}},
		{kerr.InvalidRequest, []acknowledgement{ack(-1, 3, proxytest.Accept)}},
		{kerr.InvalidRequest, []acknowledgement{ack(0, math.MaxInt64, proxytest.Accept)}},
	} {
		require.Equal(t, c.want.Code, m.acknowledge(c.acks...), "%v", c.acks)
		_, a := m.fetch(0, c.acks...)
		require.Equal(t, c.want.Code, a.AcknowledgeErrorCode, "%v", c.acks)
		require.Zero(t, m.broker.Start(m.id))
	}
	require.Zero(t, m.acknowledge(ack(0, 3, proxytest.Accept)))
	require.EqualValues(t, 4, m.broker.Start(m.id))
}

// An acknowledgement of a record that was truncated must not count for the record that has its offset now.
func TestShareAcknowledgementsDoNotCrossATruncation(t *testing.T) {
	b, h, m := shareBench(t)
	m.fetch(100)
	h.SourceEpoch++
	h.Truncate(9)
	h.Append(3, 0)
	h.Publish(b.Destination)
	require.Zero(t, m.acknowledge(ack(9, 9, proxytest.Accept)))
	got, _ := m.fetch(100)
	require.Empty(t, got, "the member still has other records at 10 and 11")
	require.Zero(t, m.epoch, "so its session ends")
	got, _ = m.fetch(100)
	require.Equal(t, []int64{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11}, delivered(got))
	require.Equal(t, h.SourceEpoch, got[9].Epoch)
}

// The batches of a log that is being rebuilt are hidden until it replaces the visible log. None may be acknowledged, and none may use up
// its deliveries meanwhile.
func TestShareFetchWaitsForAShadow(t *testing.T) {
	b, h, m := shareBench(t)
	m.fetch(100)
	require.Zero(t, m.acknowledge(ack(0, 11, proxytest.Accept)))
	h.TakeOver()
	frozen := h.Log
	m.broker.OnFetch = func() {
		m.broker.OnFetch = nil
		var err error
		h.Log, err = h.Log.Restart(0, h.Part.End(), h.Part.Epoch, h.Gen()+1)
		require.NoError(t, err)
		h.VEnd, h.HoleStart = 0, 0
		h.Append(3, 0)
		b.Mirror("m", 0, frozen).Record.Shadow = &epoch.Shadow{Log: *h.Log}
	}
	other := newSharer(t, b, m.broker, "b", m.id)
	for range 10 {
		got, _ := m.fetch(2)
		more, _ := other.fetch(2)
		require.Empty(t, append(got, more...))
	}
	require.EqualValues(t, 12, m.broker.Start(m.id))
	require.Positive(t, b.run(m.fetchRequest(2)).took, "a client must not spin")
	m.epoch++
	h.Publish(b.Destination)
	m.fetch(100)
	got, _ := m.fetch(100)
	require.Equal(t, []int64{0, 1, 2}, delivered(got))
	require.Equal(t, []int16{2, 2, 1}, []int16{m.counts[0], m.counts[1], m.counts[2]})
}

// After an election, the owner writes confirmed batches again before their generation has a span (H31).
func TestShareFetchWaitsForAReservedGeneration(t *testing.T) {
	b, h, m := shareBench(t)
	m.fetch(100)
	require.Zero(t, m.acknowledge(ack(0, 11, proxytest.Accept)))
	reserving := *h.Log
	h.TakeOver()
	h.Append(3, 0)
	reserving.LastGen = h.Gen()
	b.Mirror("m", 0, &reserving)
	for range 10 {
		got, _ := m.fetch(100)
		require.Empty(t, got)
	}
	h.Publish(b.Destination)
	m.fetch(100)
	got, _ := m.fetch(100)
	require.Equal(t, []int64{12, 13, 14}, delivered(got))
}

func TestShareFetchOfAStaleView(t *testing.T) {
	b, _, m := shareBench(t)
	b.View.IsFresh = false
	got, a := m.fetch(100)
	require.Empty(t, got)
	require.Equal(t, retryLater, a.ErrorCode)
	b.View.IsFresh = true
	got, _ = m.fetch(100)
	require.Len(t, got, 12)
	require.EqualValues(t, 1, m.counts[0])
}

// M12, M3: a topic becomes a mirror topic while a share session at the broker has it. Requests that name no topic would
// bring its physical records for ever.
func TestM12ShareSessionWhenTopicsMove(t *testing.T) {
	b, _, m := shareBench(t)
	m.id, m.epoch = b.SetTopicID("x", 2), 3
	m.fetch(1)
	require.Zero(t, m.epoch, "begun before there was a mirror topic, or elsewhere")
	passes := func() bool {
		defer func() { m.epoch++ }()
		return b.run(m.fetchRequest(1)).forwarded
	}
	require.True(t, passes())
	b.Mirror("y", 0, proxytest.LogOf(t))
	require.True(t, passes(), "another topic doesn't disturb it")
	b.Mirror("x", 0, proxytest.LogOf(t))
	b.SetTopicID("x", 2)
	m.fetch(1)
	require.Zero(t, m.epoch)
	require.False(t, passes())

	r := kmsg.ShareFetchResponse{Version: 2, Topics: []kmsg.ShareFetchResponseTopic{{TopicID: m.id}}}
	_, err := b.h.RewriteResponse(protocol.KeyShareFetch, 2, r.AppendTo(nil))
	require.ErrorIs(t, err, ErrBecameMirrorTopic, "the answer to a request that has passed before")

	m.id = b.SetTopicID("z", 3)
	for i := range 100 {
		m.name, m.epoch = fmt.Sprint(i), 0
		require.True(t, passes())
	}
	require.LessOrEqual(t, len(m.st.shares), maxSessionsPerConn)
}

func TestShareSessionEpochsWrap(t *testing.T) {
	s := shareSession{extraRequests: 3}
	require.EqualValues(t, []int32{-1, 0, 4, math.MaxInt32, 1, 3}, []int32{
		s.brokerEpoch(-1), s.brokerEpoch(0), s.brokerEpoch(1), s.brokerEpoch(math.MaxInt32 - 3),
		s.brokerEpoch(math.MaxInt32 - 2), s.brokerEpoch(math.MaxInt32),
	})
}

// Whatever a client sends, held agrees with a map from each virtual offset to its physical one.
func TestHeldOffsets(t *testing.T) {
	histories.Check(t, func(rt *rapid.T) {
		var h unackedOffsets
		model := map[int64]int64{}
		for range rapid.IntRange(1, 30).Draw(rt, "steps") {
			v, n := rapid.Int64Range(0, 30).Draw(rt, "v"), rapid.Int64Range(1, 6).Draw(rt, "n")
			if rapid.Bool().Draw(rt, "delivery") {
				shift, fits := rapid.SampledFrom([]int64{100, 100, 200}).Draw(rt, "shift"), true
				for at := v; at < v+n; at++ {
					p, ok := model[at]
					fits = fits && (!ok || p == at+shift)
				}
				require.Equal(rt, fits, h.add(translate.OffsetRun{V: v, P: v + shift, N: n}))
				for at := v; fits && at < v+n; at++ {
					model[at] = at + shift
				}
				continue
			}
			count := int(rapid.SampledFrom([]int64{1, n}).Draw(rt, "types"))
			a := ack(v, v+n-1, rapid.SliceOfN(rapid.Int8Range(0, 4), count, count).Draw(rt, "type")...)
			want := map[int64]int8{}
			got := map[int64]int8{}
			valid := true
			for at := v; at < v+n; at++ {
				t := a.AcknowledgeTypes[int(at-v)%count]
				if p, ok := model[at]; ok {
					want[p] = t
				} else if t != ackGap {
					valid = false
				}
			}
			out, code := h.translateAcks([]acknowledgement{a})
			require.Equal(rt, valid, code == 0)
			if !valid {
				continue
			}
			for _, o := range out {
				for p := o.FirstOffset; p <= o.LastOffset; p++ {
					got[p] = typesOf(o, p, p+1)[0]
				}
			}
			require.Equal(rt, want, got)
			h.removeAcked([]acknowledgement{a})
			for at := v; at < v+n; at++ {
				if a.AcknowledgeTypes[int(at-v)%count] != ackRenew {
					delete(model, at)
				}
			}
		}
	})
}

// ahead translates as if every record lay three offsets further on at the brokers, whose log ends at 20.
type ahead struct {
	looks int
	err   error
}

func (*ahead) Go(work func(context.Context)) bool                { work(context.Background()); return true }
func (a *ahead) End(context.Context, partkey.Key) (int64, error) { return 20, a.err }

func (a *ahead) Translate(_ context.Context, _ partkey.Key, _ *epoch.Log, offset int64, toBrokers bool) (int64, error) {
	a.looks++
	if toBrokers {
		return offset + 3, a.err
	}
	return offset - 3, a.err
}

func TestShareGroupOffsets(t *testing.T) {
	b, _ := stoppedBench(t) // the native span begins at the virtual offset 12 and the physical one 15
	admin, log := proxytest.NewAdminBroker(t, b.Broker), &ahead{}
	b.h.translator = log
	describe := func(topic string, start, lag int64) describedStart {
		admin.Starts = []kmsg.DescribeShareGroupOffsetsResponseGroupTopic{
			{Topic: topic, Partitions: []describedStart{{StartOffset: start, LeaderEpoch: 5, Lag: lag}}},
		}
		q := &kmsg.DescribeShareGroupOffsetsRequest{Version: 1, Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "g"}}}
		return respond[*kmsg.DescribeShareGroupOffsetsResponse](b, q).Groups[0].Topics[0].Partitions[0]
	}
	require.Equal(t, describedStart{StartOffset: 17, LeaderEpoch: 5, Lag: 3}, describe("x", 17, 3))
	require.Equal(t, describedStart{StartOffset: 14, LeaderEpoch: 115, Lag: 3}, describe("m", 17, 3))
	require.EqualValues(t, -1, describe("m", -1, -1).StartOffset)
	for range 2 {
		require.Equal(t, describedStart{StartOffset: 4, LeaderEpoch: 115, Lag: 13}, describe("m", 7, 13))
	}
	require.EqualValues(t, 1, describe("m", 7, 1).Lag, "a lag never vanishes")
	require.Equal(t, 1, log.looks, "a start in a closed span is looked up once")

	alter := func(start int64) (sent []int64, r *kmsg.AlterShareGroupOffsetsResponse) {
		b.Broker.Requests = nil
		q := &kmsg.AlterShareGroupOffsetsRequest{GroupID: "g"}
		for _, topic := range []string{"m", "x"} {
			q.Topics = append(q.Topics, kmsg.AlterShareGroupOffsetsRequestTopic{
				Topic:      topic,
				Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: start}},
			})
		}
		r = respond[*kmsg.AlterShareGroupOffsetsResponse](b, q)
		if q, ok := b.Broker.Requests[len(b.Broker.Requests)-1].(*kmsg.AlterShareGroupOffsetsRequest); ok {
			for _, t := range q.Topics {
				sent = append(sent, t.Partitions[0].StartOffset)
			}
		}
		return sent, r
	}
	for start, want := range map[int64]int64{4: 7, 1000: 20, math.MaxInt64: 20, -1: -1} {
		sent, _ := alter(start)
		require.Equal(t, []int64{want, start}, sent)
	}

	log.err = kerr.LeaderNotAvailable
	require.Equal(t, describedStart{StartOffset: -1, LeaderEpoch: -1, Lag: -1, ErrorCode: groupRetryLater}, describe("m", 8, 12))
	sent, r := alter(4)
	require.Empty(t, sent)
	require.Equal(t, groupRetryLater, r.ErrorCode)
	admin.AuthorizedOps = 0
	sent, r = alter(4)
	require.Equal(t, []int64{4}, sent, "only the other topic")
	require.Equal(t, kerr.TopicAuthorizationFailed.Code, r.Topics[0].Partitions[0].ErrorCode)
}
