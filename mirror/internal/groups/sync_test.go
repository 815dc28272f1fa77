package groups

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
)

// groupRig is a group sync between two kfake clusters, with bounds by hand.
type groupRig struct {
	t        testing.TB
	src, dst *kfake.Cluster
	s        *Sync
	a, b     *kadm.Client // of the source, of the destination
	looks    map[partkey.Key]PartitionView
	looked   int
	requests [2][128]atomic.Int64 // by side and key
	clock    time.Time
	opts     [2][]kgo.Opt
	reach    map[partkey.Key]CopyProgress
	notes    sync.Map
	warnings string
	starts   map[partkey.Key]int64 // log starts that have been permitted
}

func newGroupRig(t testing.TB, partitions int32, topics ...string) *groupRig {
	t.Helper()
	r := &groupRig{t: t, looks: map[partkey.Key]PartitionView{}, clock: time.Unix(1_800_000_000, 0)}
	var opts [2][]kgo.Opt
	for i := range 2 {
		c := fakekafka.Start(t, kfake.NumBrokers(2), kfake.SeedTopics(partitions, topics...))
		c.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
			c.KeepControl()
			r.requests[i][req.Key()].Add(1)
			return nil, nil, false
		})
		opts[i] = fakekafka.Options(t, c.ListenAddrs(), kgo.MetadataMinAge(10*time.Millisecond))
		adm := kadm.NewClient(fakeClient(t, c))
		if i == 0 {
			r.src, r.a = c, adm
		} else {
			r.dst, r.b = c, adm
		}
	}
	l := groupLog(t, epoch.Entry{Epoch: 0, Start: 0})
	for _, topic := range topics {
		for p := range partitions {
			b := at(l, 1000)
			r.looks[partkey.Of(topic, p)] = PartitionView{Bounds: *b}
		}
	}
	r.opts = opts
	r.restart()
	return r
}

// restart replaces the sync by that of another process, with the same ledger.
func (r *groupRig) restart() {
	common, err := NewSharedClients(r.opts[0], r.opts[1], false)
	require.NoError(r.t, err)
	r.starts = map[partkey.Key]int64{}
	r.s = New(Options{
		AdvanceStart: func(k partkey.Key, start int64) { r.starts[k] = start },
		Mirror:       "m", Match: func(g string) bool { return !strings.HasPrefix(g, "not-") }, Interval: time.Hour,
		Clients: common, Logger: slog.New(slog.DiscardHandler), Metrics: NewMetrics(nil),
		SourceID: func() string { return "" },
		Owns:     func(partkey.Key, ledger.ID, bool) bool { return true },
		Progress: func() map[partkey.Key]CopyProgress { return maps.Clone(r.reach) },
		Warn:     func(w []problem.Problem) { r.warnings = strings.Join(causesOf(w), "\n") },
		Partitions: func() map[partkey.Key]PartitionView {
			r.s.mu.Lock() // a leaf: the real one takes locks of partitions and owners
			defer r.s.mu.Unlock()
			r.looked += len(r.looks)
			return r.looks
		},
		Notes: r,
		PutNotes: func(_ context.Context, notes ...*ledger.Note) error {
			for _, n := range notes {
				r.notes.Store(n.Subject+"/"+n.ID, n)
			}
			return nil
		},
	})
	r.t.Cleanup(common.Close)
	r.s.now = func() time.Time { return r.clock }
}

func (r *groupRig) Note(subject, id string) *ledger.Note {
	v, _ := r.notes.Load(subject + "/" + id)
	n, _ := v.(*ledger.Note)
	return n
}

func (r *groupRig) commit(adm *kadm.Client, group, topic string, p int32, offset int64, e int32) {
	r.t.Helper()
	var os kadm.Offsets
	os.AddOffset(topic, p, offset, e)
	resp, err := adm.CommitOffsets(r.t.Context(), group, os)
	require.NoError(r.t, err)
	require.NoError(r.t, resp.Error())
}

func (r *groupRig) cycle() {
	r.t.Helper()
	require.NoError(r.t, r.s.cycle(r.t.Context(), true))
	r.s.updateSafeTime(r.clock, nil)
}

// state is a group's offset as describe has it.
func (r *groupRig) state(group, topic string, p int32) Status {
	for _, x := range r.s.Status("m", func(_, g, _ string) bool { return g == group }) {
		wholeGroup := x.Partition < 0
		if (x.Topic == topic && x.Partition == p) || wholeGroup {
			return x
		}
	}
	return Status{}
}

func (r *groupRig) here(group, topic string, p int32) (int64, int32) {
	r.t.Helper()
	os, err := r.b.FetchOffsets(r.t.Context(), group)
	if errors.Is(err, kerr.GroupIDNotFound) {
		return -1, -1
	}
	require.NoError(r.t, err)
	o, ok := os.Lookup(topic, p)
	if !ok {
		return -1, -1
	}
	return o.At, o.LeaderEpoch
}

func (r *groupRig) bounds(topic string, p int32, f func(*Bounds)) {
	k := partkey.Of(topic, p)
	l := r.looks[k]
	f(&l.Bounds)
	r.looks[k] = l
}

func TestGroupSync(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 2, "t", "u")
		r.commit(r.a, "g", "t", 0, 500, 0)
		r.commit(r.a, "g", "t", 1, 2000, 0) // OT-01: the mirror has only 1000 yet
		r.commit(r.a, "zero", "t", 0, 0, -1)
		r.commit(r.a, "not-me", "t", 0, 5, 0)
		r.commit(r.a, "ahead", "t", 0, 5, 0)
		r.commit(r.b, "ahead", "t", 0, 7, 0)
		r.cycle()
		at, e := r.here("g", "t", 0)
		require.Equal(t, []int64{500, 0}, []int64{at, int64(e)})
		at, _ = r.here("g", "t", 1)
		require.EqualValues(t, 1000, at, "OT-01: not above the end")
		at, _ = r.here("zero", "t", 0)
		require.Zero(t, at, "OT-03")
		at, _ = r.here("not-me", "t", 0)
		require.EqualValues(t, -1, at)
		at, _ = r.here("ahead", "t", 0)
		require.EqualValues(t, 7, at)
		require.Equal(t, ClientCommitted, r.state("ahead", "t", 0).Reason)
		st := r.state("g", "t", 0)
		require.Equal(t, Synced, st.Reason)
		require.EqualValues(t, 500, st.Lag)
		require.Equal(t, r.clock, st.Synced)

		// OT-05, OT-07, OT-09, OT-15: whatever moves by one follows by one, in a restarted process too.
		commits := r.requests[1][kmsg.OffsetCommit].Load()
		r.cycle()
		require.Equal(t, commits, r.requests[1][kmsg.OffsetCommit].Load(), "nothing changed: nothing is committed")
		r.commit(r.a, "g", "t", 0, 501, 0)
		r.bounds("t", 1, func(b *Bounds) { b.End, b.Position = 1500, 1500 })
		r.cycle()
		at, _ = r.here("g", "t", 0)
		require.EqualValues(t, 501, at)
		at, _ = r.here("g", "t", 1)
		require.EqualValues(t, 1500, at)
		require.Equal(t, commits+1, r.requests[1][kmsg.OffsetCommit].Load(), "one request for a group that changed")
		r.restart()
		r.cycle()
		require.Equal(t, commits+1, r.requests[1][kmsg.OffsetCommit].Load(), "compared with the destination after a restart")

		// M23: the source's commit goes back, and ours with it.
		r.commit(r.a, "g", "t", 0, 100, 0)
		r.cycle()
		at, _ = r.here("g", "t", 0)
		require.EqualValues(t, 100, at)
		// OT-25: the log start moves above it.
		r.bounds("t", 0, func(b *Bounds) {
			l := *b.Log
			l.Start = 600
			b.Log, b.Start = &l, 600
		})
		r.commit(r.a, "g", "t", 1, 1500, 0)
		r.commit(r.a, "g", "t", 0, 101, 0)
		r.cycle()
		at, _ = r.here("g", "t", 0)
		require.EqualValues(t, 600, at)
		require.EqualValues(t, 400, r.state("g", "t", 0).Lag)
		// STOPPED partitions are left alone, the others go on.
		r.looks[partkey.Of("t", 0)] = PartitionView{Why: Stopped}
		r.commit(r.a, "g", "t", 0, 700, 0)
		r.commit(r.a, "g", "t", 1, 1501, 0)
		r.bounds("t", 1, func(b *Bounds) { b.End, b.Position = 1600, 1600 })
		r.cycle()
		at, _ = r.here("g", "t", 0)
		require.EqualValues(t, 600, at)
		require.Equal(t, Stopped, r.state("g", "t", 0).Reason)
		at, _ = r.here("g", "t", 1)
		require.EqualValues(t, 1501, at)
		// Its commit here expired, or was deleted: it comes back.
		_, err := r.b.DeleteGroup(t.Context(), "zero")
		require.NoError(t, err)
		r.clock = r.clock.Add(time.Second)
		r.looks[partkey.Of("t", 0)] = PartitionView{Bounds: *atStart(t)}
		r.cycle()
		at, _ = r.here("zero", "t", 0)
		require.Zero(t, at)
		// And a commit that gets old is renewed, before the destination drops it.
		commits = r.requests[1][kmsg.OffsetCommit].Load()
		r.clock = r.clock.Add(rewriteAfter + time.Second)
		r.cycle()
		require.Greater(t, r.requests[1][kmsg.OffsetCommit].Load(), commits)
		// Deleted on the source: it is deleted here, and nothing is said of it any more.
		_, err = r.a.DeleteGroup(t.Context(), "zero")
		require.NoError(t, err)
		r.cycle()
		at, _ = r.here("zero", "t", 0)
		require.EqualValues(t, -1, at)
		require.Zero(t, r.state("zero", "t", 0))
	})
}

func atStart(t testing.TB) *Bounds {
	return at(groupLog(t, epoch.Entry{Epoch: 0, Start: 0}), 1000)
}

// GR-05: a group with members on the destination is left alone, and followed again when they have left.
func TestGroupActiveHere(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.commit(r.a, "g", "t", 0, 500, 0)
		member := fakeClient(t, r.dst, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit())
		eventually(t, "a member", func() bool {
			member.PollFetches(expired(t))
			gs, err := r.b.DescribeGroups(t.Context(), "g")
			return err == nil && gs["g"].State == "Stable"
		})
		r.cycle()
		at, _ := r.here("g", "t", 0)
		require.EqualValues(t, -1, at)
		require.Equal(t, HasMembers, r.state("g", "t", 0).Reason)
		member.Close()
		eventually(t, "no member", func() bool {
			gs, err := r.b.DescribeGroups(t.Context(), "g")
			return err == nil && len(gs["g"].Members) == 0
		})
		r.cycle()
		at, _ = r.here("g", "t", 0)
		require.EqualValues(t, 500, at)
	})
}

func expired(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

// A group that can't be read or written stops no other (OT-11, OT-13, OT-17, "Bad input").
func TestGroupBadOnes(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		for i := range 20 {
			r.commit(r.a, fmt.Sprint("g", i), "t", 0, int64(100+i), 0)
		}
		bad := map[string]func(*kmsg.OffsetFetchResponseGroup){
			"g1": func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Partitions[0].Offset = -1 },
			"g2": func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Partitions[0].Offset = -77 },
			"g3": func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Partitions[0].Offset = 1 << 62 },
			"g4": func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Partitions[0].LeaderEpoch = -5 },
			"g5": func(g *kmsg.OffsetFetchResponseGroup) {
				g.Topics, g.ErrorCode = nil, kerr.GroupAuthorizationFailed.Code
			},
			"g6": func(g *kmsg.OffsetFetchResponseGroup) {
				g.Topics, g.ErrorCode = nil, kerr.CoordinatorLoadInProgress.Code
			},
			"g7":  func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Topic = "elsewhere" },
			"g8":  func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Partitions[0].Partition = -3 },
			"g9":  func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Partitions[0].LeaderEpoch = 9 },
			"g10": func(g *kmsg.OffsetFetchResponseGroup) { g.Topics[0].Partitions[0].Partition = 1 << 30 },
		}
		r.corrupt(bad)
		refused := map[string]int16{
			"g11": kerr.GroupAuthorizationFailed.Code,
			"g12": kerr.RebalanceInProgress.Code,
			"g13": kerr.NotCoordinator.Code,
			"g14": kerr.OffsetMetadataTooLarge.Code,
		}
		r.refuse(refused)
		r.cycle()
		for g, want := range map[string]Reason{
			"g1":  NoSourceOffset,
			"g2":  InvalidOffset,
			"g3":  InvalidOffset,
			"g4":  InvalidOffset,
			"g5":  SourceDenied,
			"g6":  SourceUnavailable,
			"g9":  EpochUnknown,
			"g11": DestinationDenied,
			"g12": HasMembers,
			"g13": DestinationUnavailable,
			"g14": Refused,
		} {
			st := r.state(g, "t", 0)
			require.Equal(t, want.String(), st.Reason.String(), g)
			require.Equal(t, r.clock, st.Since, g)
			at, _ := r.here(g, "t", 0)
			require.EqualValues(t, -1, at, g)
		}
		for _, i := range []int{0, 15, 16, 17, 18, 19} {
			at, _ := r.here(fmt.Sprint("g", i), "t", 0)
			require.EqualValues(t, 100+i, at)
		}
		require.NotEmpty(t, r.state("g14", "t", 0).Error)
		clear(bad)
		clear(refused)
		r.cycle()
		for i := range 20 {
			at, _ := r.here(fmt.Sprint("g", i), "t", 0)
			require.EqualValues(t, 100+i, at, i)
		}
		// What was in step stays as it is while a group can't be read.
		bad["g5"] = func(g *kmsg.OffsetFetchResponseGroup) {
			g.Topics, g.ErrorCode = nil, kerr.GroupAuthorizationFailed.Code
		}
		r.cycle()
		at, _ := r.here("g5", "t", 0)
		require.EqualValues(t, 105, at)
		st := r.state("g5", "t", 0)
		require.Equal(t, SourceDenied, st.Reason)
		require.Equal(t, r.clock, st.Synced)
	})
}

// corrupt changes what the source returns for some groups.
func (r *groupRig) corrupt(bad map[string]func(*kmsg.OffsetFetchResponseGroup)) {
	in := fakeClient(r.t, r.src, kgo.ClientID("inner"))
	r.src.ControlKey(int16(kmsg.OffsetFetch), func(kreq kmsg.Request) (kmsg.Response, error, bool) {
		r.src.KeepControl()
		req := kreq.(*kmsg.OffsetFetchRequest)
		if len(req.Groups) < 2 {
			return nil, nil, false // the test's own
		}
		resp := req.ResponseKind().(*kmsg.OffsetFetchResponse)
		resp.Version = req.Version
		for _, g := range req.Groups {
			one := kmsg.NewPtrOffsetFetchRequest()
			one.Groups = []kmsg.OffsetFetchRequestGroup{g}
			var a *kmsg.OffsetFetchResponse
			var err error
			r.src.SleepControl(func() { a, err = one.RequestWith(r.t.Context(), in) })
			if err != nil {
				return nil, err, true
			}
			out := a.Groups[0]
			if f := bad[g.Group]; f != nil {
				f(&out)
			}
			resp.Groups = append(resp.Groups, out)
		}
		return resp, nil, true
	})
}

// refuse makes the destination refuse the commits of some groups.
func (r *groupRig) refuse(codes map[string]int16) {
	r.dst.ControlKey(int16(kmsg.OffsetCommit), func(kreq kmsg.Request) (kmsg.Response, error, bool) {
		r.dst.KeepControl()
		req := kreq.(*kmsg.OffsetCommitRequest)
		code, ok := codes[req.Group]
		if !ok {
			return nil, nil, false
		}
		resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
		for _, t := range req.Topics {
			rt := kmsg.OffsetCommitResponseTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				rt.Partitions = append(rt.Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
			}
			resp.Topics = append(resp.Topics, rt)
		}
		return resp, nil, true
	})
}

// The last sync before STOPPED: with the newest commits, or those remembered when the source is dead (in a bounded
// time), and never above the final end.
func TestGroupLastSync(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 2, "t")
		r.commit(r.a, "g", "t", 0, 1200, 0)
		r.commit(r.a, "g", "t", 1, 300, 0)
		r.cycle()
		at0, _ := r.here("g", "t", 0)
		require.EqualValues(t, 1000, at0)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- r.s.Run(ctx) }()
		defer func() { cancel(); require.NoError(t, <-ended) }()
		final := func(end int64) Bounds {
			l, err := groupLog(t, epoch.Entry{Epoch: 0, Start: 0}).OpenNative(end, end+1, 0, 1000)
			require.NoError(t, err)
			return FinalBounds(l)
		}
		r.commit(r.a, "g", "t", 1, 400, 0)
		r.commit(r.a, "late", "t", 1, 7, 0)
		requireLast(ctx, t, r.s, partkey.Of("t", 1), final(900))
		at1, _ := r.here("g", "t", 1)
		require.EqualValues(t, 400, at1)
		at1, _ = r.here("late", "t", 1)
		require.EqualValues(t, 7, at1)
		// A commit above the final end comes down to it; the source is gone by now.
		r.src.Close()
		requireLast(ctx, t, r.s, partkey.Of("t", 0), final(1100))
		at0, e := r.here("g", "t", 0)
		require.EqualValues(t, 1100, at0, "the source's last known commit, up to the final end")
		require.Zero(t, e)
	})
}

// testManyGroups: groups with 100 offsets each: one look-up of bounds for each partition and cycle, batched reads, one commit
// for each group that changed (GR-01, GR-03, OT-19).
func testManyGroups(t testing.TB, groups int) {
	const (
		partitions = int32(100)
		slice      = sweepBudget / int(partitions) // the groups that one cycle sweeps
		// A cycle also polls some groups, and its last request to each of the two brokers may not be full.
		readsACycle = (slice+pollBudget/int(partitions))/groupsPerFetch + 2
	)
	r := newGroupRig(t, partitions, "t")
	var os kadm.Offsets
	for p := range partitions {
		os.AddOffset("t", p, int64(p), 0)
	}
	name := func(i int) string { return fmt.Sprintf("group-%05d", i) }
	for i := range groups {
		_, err := r.a.CommitOffsets(t.Context(), name(i), os)
		require.NoError(t, err)
	}
	// The sweep goes slice by slice, as in Run. One cycle for all groups would pass or fail with the machine's speed,
	// because readTimeout cuts it short.
	sweep := func(what string) (readsHere, commits int64) {
		here := &r.requests[1]
		readsHere, commits = here[kmsg.OffsetFetch].Load(), here[kmsg.OffsetCommit].Load()
		looked, reads, began := r.looked, r.requests[0][kmsg.OffsetFetch].Load(), time.Now()
		cycles := 0
		for r.s.plan.again = true; r.s.plan.again || len(r.s.plan.sweep) > 0; cycles++ {
			require.Less(t, cycles, (groups+slice-1)/slice, "the sweep must end after its last slice")
			require.NoError(t, r.s.cycle(t.Context(), false))
		}
		reads = r.requests[0][kmsg.OffsetFetch].Load() - reads
		readsHere, commits = here[kmsg.OffsetFetch].Load()-readsHere, here[kmsg.OffsetCommit].Load()-commits
		t.Logf("%s: %d cycles, %d reads of the source, %d of the destination, %d commits, %v",
			what, cycles, reads, readsHere, commits, time.Since(began))
		require.Equal(t, cycles*int(partitions), r.looked-looked)
		require.LessOrEqual(t, max(reads, readsHere), int64(cycles*readsACycle))
		return readsHere, commits
	}
	_, commits := sweep("first sweep")
	require.EqualValues(t, groups, commits)

	readsHere, commits := sweep("nothing changed")
	require.Zero(t, readsHere)
	require.Zero(t, commits)

	const changed = 37
	for i := range changed {
		r.commit(r.a, name(i*13), "t", int32(i), 500, 0)
	}
	_, commits = sweep("some changed")
	require.EqualValues(t, changed, commits)
	by, synced, _ := r.s.countReasons()
	require.Equal(t, groups, synced)
	require.Equal(t, groups*int(partitions), by[Synced])
	at, _ := r.here(name(13), "t", 1)
	require.EqualValues(t, 500, at)
	at, _ = r.here(name(groups-1), "t", 99)
	require.EqualValues(t, 99, at)
}

func TestManyGroups(t *testing.T) { testManyGroups(t, 600) }

// Share groups of a source that doesn't tell where they start are named, and not taken for consumer groups.
func TestGroupShareNamed(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.commit(r.a, "g", "t", 0, 5, 0)
		in := fakeClient(t, r.src, kgo.ClientID("inner"))
		r.src.ControlKey(int16(kmsg.ListGroups), func(kreq kmsg.Request) (kmsg.Response, error, bool) {
			r.src.KeepControl()
			if len(kreq.(*kmsg.ListGroupsRequest).TypesFilter) > 0 {
				return nil, nil, false // our own request
			}
			all := kmsg.NewPtrListGroupsRequest()
			all.TypesFilter = []string{"classic", "consumer"}
			var a *kmsg.ListGroupsResponse
			var err error
			r.src.SleepControl(func() { a, err = all.RequestWith(t.Context(), in) })
			if err != nil {
				return nil, err, true
			}
			a.Version = kreq.GetVersion()
			a.Groups = append(a.Groups, kmsg.ListGroupsResponseGroup{
				Group:        "shared",
				ProtocolType: "share",
				GroupState:   "Empty",
				GroupType:    "share",
			})
			return a, nil, true
		})
		r.src.ControlKey(int16(kmsg.ApiVersions), func(kreq kmsg.Request) (kmsg.Response, error, bool) { // older than Kafka 4.1
			r.src.KeepControl()
			a := kmsg.NewPtrApiVersionsResponse()
			a.Version = min(kreq.GetVersion(), 3)
			for k, most := range map[kmsg.Key]int16{
				kmsg.Metadata:        12,
				kmsg.ListGroups:      5,
				kmsg.FindCoordinator: 4,
				kmsg.OffsetFetch:     8,
				kmsg.ApiVersions:     3,
			} {
				v := kmsg.NewApiVersionsResponseApiKey()
				v.ApiKey, v.MaxVersion = int16(k), most
				a.ApiKeys = append(a.ApiKeys, v)
			}
			return a, nil, true
		})
		r.cycle()
		require.Contains(t, r.state("shared", "", -1).Error, "AlterShareGroupOffsets")
		require.Equal(t, ShareUnsupported, r.state("shared", "", -1).Reason)
		require.Equal(t, "share_group", r.state("shared", "", -1).Reason.String())
		require.Equal(t, Synced, r.state("g", "t", 0).Reason)
	})
}

// A failover interrupts a cycle at any moment, and the other partitions' groups go on following.
func TestGroupCyclesGoOnAfterAFailover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 2, "t")
		r.s.now = time.Now
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- r.s.Run(ctx) }()
		defer func() { cancel(); require.NoError(t, <-ended) }()
		for i := range int64(3) {
			requireLast(ctx, t, r.s, partkey.Of("t", 0), FinalBounds(stoppedLog(t)))
			r.commit(r.a, "g", "t", 1, i, 0)
			eventually(t, "the commit follows", func() bool {
				return r.state("g", "t", 1).Group != "" && r.state("g", "t", 1).DestinationOffset == i
			})
		}
	})
}

func TestMain(m *testing.M) { leaktest.Main(m) }

func fakeClient(t testing.TB, c *kfake.Cluster, o ...kgo.Opt) *kgo.Client {
	t.Helper()
	return fakekafka.Client(t, c, append(o, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
}

var eventually = await.Poll{Every: 10 * time.Millisecond, Limit: time.Minute}.Eventually

// requireLast is for a failover that is not due, whose ledger notes the sync stores itself.
func requireLast(ctx context.Context, t testing.TB, s *Sync, k partkey.Key, b Bounds) {
	t.Helper()
	notes, err := s.LastSync(ctx, k, b)
	require.NoError(t, err)
	require.Empty(t, notes)
}
