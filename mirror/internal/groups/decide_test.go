package groups

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
)

// groupLog is a mirrored log from 0 with a leader epoch history.
func groupLog(t require.TestingT, chain ...epoch.Entry) *epoch.Log {
	l, err := (&epoch.Log{}).Restart(0, 0, 0, 0)
	require.NoError(t, err)
	for _, e := range chain {
		l = l.WithEpoch(e.Epoch, e.Start)
	}
	return l
}

func at(l *epoch.Log, end int64) *Bounds {
	return &Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: -1}
}

func TestGroupDecisions(t *testing.T) {
	chain := []epoch.Entry{{Epoch: 2, Start: 0}, {Epoch: 4, Start: 100}, {Epoch: 6, Start: 995}}
	l := groupLog(t, chain...)
	cutLog, err := l.CutLive(500, 2000, 0, 1) // was 1040 long; epoch 6 is gone with the truncation
	require.NoError(t, err)
	started := *l
	started.Start = 300
	verified := at(l, 1040)
	verified.Verified = 9
	exact := at(l, 1040)
	exact.Final = true
	ours := &OffsetFacts{Origin: OriginSource}
	for _, x := range []struct {
		name     string
		src, dst Offset
		known    *OffsetFacts
		b        *Bounds
		cut      int64
		want     Decision
	}{
		{"inside the range: offset and epoch stay", Offset{200, 4}, noOffset, nil, at(l, 1040), -1, Decision{true, Offset{200, 4}, Synced}},
		{"OT-03: offset 0 is an offset", Offset{0, -1}, noOffset, nil, at(l, 1040), -1, Decision{true, Offset{0, -1}, Synced}},
		{"OT-01: above the end", Offset{2000, 6}, noOffset, nil, at(l, 1040), -1, Decision{true, Offset{1040, 6}, Synced}},
		{"OT-25: below the start", Offset{100, 2}, noOffset, nil, at(&started, 1040), -1, Decision{true, Offset{300, 4}, Synced}},
		{
			"without epoch: none is made up, because sarama would repeat it",
			Offset{100, -1},
			noOffset, nil, at(l, 1040), -1,
			Decision{true, Offset{100, -1}, Synced},
		},
		{"H13 (i): on the lost branch", Offset{1010, 4}, noOffset, nil, at(l, 1040), -1, Decision{true, Offset{995, 4}, Synced}},
		{"H13 (i): synced before the cut", Offset{1010, 4}, Offset{1010, 4}, ours, at(l, 1040), -1, Decision{true, Offset{995, 4}, Synced}},
		{
			"H13 (ii): moved here without epoch, then cut",
			Offset{110, 4},
			Offset{120, -1},
			nil, at(l, 1040), 105,
			Decision{true, Offset{110, 4}, Synced},
		},
		{"H13 (ii): the source has no commit", noOffset, Offset{120, -1}, nil, at(l, 1040), 105, Decision{true, Offset{105, -1}, Synced}},
		{
			"H13 (ii): an epoch of here that was cut",
			noOffset,
			Offset{600, 6},
			nil, at(cutLog, 800), 500,
			Decision{true, Offset{500, 4}, Synced},
		},
		{"epoch not mirrored yet", Offset{1040, 9}, noOffset, nil, at(l, 1040), -1, Decision{Reason: EpochUnknown}},
		{
			"OT-09: an epoch without records, position checked under it",
			Offset{1040, 9},
			noOffset, nil, verified, -1,
			Decision{true, Offset{1040, 6}, Synced},
		},
		{
			"above the end in an epoch without records",
			Offset{2000, 9},
			noOffset, nil, verified, -1,
			Decision{true, Offset{1040, 6}, Synced},
		},
		{"OT-11: null", noOffset, noOffset, nil, at(l, 1040), -1, Decision{Reason: NoSourceOffset}},
		{"garbled", Offset{-7, 4}, noOffset, nil, at(l, 1040), -1, Decision{Reason: InvalidOffset}},
		{
			"PX-077: the epoch that a group with a broken coordinator had",
			Offset{7, math.MinInt32},
			noOffset, nil, at(l, 1040), -1,
			Decision{Reason: InvalidOffset},
		},
		{"garbled epoch", Offset{7, -4}, noOffset, nil, at(l, 1040), -1, Decision{Reason: InvalidOffset}},
		{"in step", Offset{200, 4}, Offset{200, 4}, nil, at(l, 1040), -1, Decision{false, Offset{200, 4}, Synced}},
		{
			"only here, on what was cut, and nothing of the new branch has come yet (H13 ii)", noOffset,
			Offset{120, 4},
			nil,
			at(groupLog(t, epoch.Entry{Epoch: 4, Start: 0}), 105), 105,
			Decision{Commit: true, To: Offset{105, 4}, Reason: Synced},
		},
		{"moved here", Offset{200, 4}, Offset{201, 4}, nil, at(l, 1040), -1, Decision{Reason: ClientCommitted}},
		{
			"moved here since we synced",
			Offset{200, 4},
			Offset{201, 4},
			&OffsetFacts{Origin: OriginClient}, at(l, 1040), -1,
			Decision{Reason: ClientCommitted},
		},
		{"the source passed it", Offset{202, 4}, Offset{201, 4}, nil, at(l, 1040), -1, Decision{true, Offset{202, 4}, Synced}},
		{
			"M23: an end that lags",
			Offset{1000, 6},
			Offset{1000, 6},
			ours, at(groupLog(t, chain[:2]...), 900), -1,
			Decision{Reason: EpochUnknown},
		},
		{
			"M23: an end that lags, old epoch",
			Offset{990, 4},
			Offset{990, 4},
			ours, at(groupLog(t, chain[:2]...), 900), -1,
			Decision{Reason: EndBehind},
		},
		{"M23: the source's commit fell", Offset{150, 4}, Offset{200, 4}, ours, at(l, 1040), -1, Decision{true, Offset{150, 4}, Synced}},
		{
			"M23: it fell, and the end lags behind even that",
			Offset{980, 4},
			Offset{990, 4},
			ours, at(groupLog(t, chain[:2]...), 900), -1,
			Decision{true, Offset{900, 4}, Synced},
		},
		{"ahead of the source and of the end", Offset{1041, 6}, Offset{5000, -1}, nil, at(l, 1040), -1, Decision{Reason: ClientCommitted}},
		{"deleted on the source", noOffset, Offset{200, 4}, ours, at(l, 1040), -1, Decision{true, noOffset, NoSourceOffset}},
		{
			"not read from the source yet",
			noOffset,
			Offset{200, 4},
			&OffsetFacts{SourceUnknown: true, Origin: OriginSource}, at(l, 1040), -1,
			Decision{Reason: NoSourceOffset},
		},
		{
			"the end is final: nothing may stand above it",
			Offset{1000, 6},
			Offset{1050, 6},
			nil, exact, -1,
			Decision{true, Offset{1000, 6}, Synced},
		},
	} {
		t.Run(x.name, func(t *testing.T) { require.Equal(t, x.want, Decide(x.src, x.dst, x.known, x.b, x.cut)) })
	}
}

// A native span that a failback has truncated is known from the ledger alone, also after a restart (H13 ii).
func TestH13TruncationOfNativeSpan(t *testing.T) {
	l := groupLog(t, epoch.Entry{Epoch: 4, Start: 0})
	native, err := l.OpenNative(100, 111, 0, 1000)
	require.NoError(t, err)
	back, err := native.CutLive(105, 131, 1, 1) // it had held 100…120
	require.NoError(t, err)
	var p Partition
	p.Update(*at(back, 200), 0, 1)
	require.EqualValues(t, 105, p.LowestTruncation(0, Offset{120, -1}))
	require.EqualValues(t, -1, p.LowestTruncation(0, Offset{121, -1}), "it had never reached that")
	require.EqualValues(t, -1, p.LowestTruncation(1, Offset{120, -1}), "looked at since")
	whole, err := native.Cut(120, 131, 1, 1)
	require.NoError(t, err)
	var q Partition
	q.Update(*at(whole, 200), 0, 1)
	require.EqualValues(t, -1, q.LowestTruncation(0, Offset{115, -1}), "nothing was cut")
	// And a truncation between two readings.
	var r Partition
	r.Update(*at(native, 120), 0, 1)
	r.Update(*at(back, 105), 0, 2)
	require.EqualValues(t, 105, r.LowestTruncation(1, Offset{120, -1}))
	r.Update(*at(back, 140), 0, 3)
	require.EqualValues(t, 105, r.LowestTruncation(1, Offset{120, -1}), "until the group was looked at")
	require.EqualValues(t, -1, r.LowestTruncation(2, Offset{120, -1}))
}

// A failback truncates to 80 for a transaction's sake, although both clusters agree up to 100.
func TestR7GroupsInsideTheRefillStay(t *testing.T) {
	l := groupLog(t, epoch.Entry{Epoch: 4, Start: 0})
	back, err := l.CutLive(80, 131, 1, 1)
	require.NoError(t, err)
	b := at(back.WithEpoch(1004, 100), 140)
	b.Refill = Refill{From: 80, To: 100}
	var p Partition
	p.Update(*at(l, 120), 0, 1)
	p.Update(*b, 0, 2)
	for _, e := range []int32{-1, 4} {
		inside, above := Offset{95, e}, Offset{110, e}
		require.False(t, Decide(noOffset, inside, nil, b, p.LowestTruncation(1, inside)).Commit)
		require.False(t, Decide(Offset{90, 4}, inside, nil, b, p.LowestTruncation(1, inside)).Commit)
		require.Equal(t, Decision{true, Offset{100, e}, Synced}, Decide(noOffset, above, nil, b, p.LowestTruncation(1, above)))
	}
}

// groupWorld is a source log that loses tails to unclean elections, a mirror
// that follows it with a lag, a group on the source and the same group here.
type groupWorld struct {
	t         *rapid.T
	ids       int
	src       []groupRec
	epoch     int32
	mine      []groupRec // the mirrored records
	log       *epoch.Log
	gen       int16
	pEnd      int64
	commit    Offset
	read      []groupRec // what the group had read at the commit
	dst       Offset
	dstRead   []groupRec
	own       bool // dst is of a client here
	ownIsLast bool // and a look has found that, and no move of the source's since
	entry     offsetEntry
	part      Partition
	cycle     int32
	verified  int32
}

type groupRec struct {
	id    int
	epoch int32
}

func common(a, b []groupRec) int64 {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return int64(n)
}

func (w *groupWorld) write() {
	for range rapid.IntRange(1, 5).Draw(w.t, "n") {
		w.ids++
		w.src = append(w.src, groupRec{w.ids, w.epoch})
	}
}

// elect: clean or unclean.
func (w *groupWorld) elect() {
	if rapid.Bool().Draw(w.t, "unclean") {
		w.src = w.src[:rapid.IntRange(0, len(w.src)).Draw(w.t, "keep"):len(w.src)]
		w.src = append([]groupRec(nil), w.src...)
	}
	w.epoch += int32(rapid.IntRange(1, 2).Draw(w.t, "by"))
}

// follow mirrors up to some place, cutting first what the source lost.
func (w *groupWorld) follow() {
	same := common(w.src, w.mine)
	if same < int64(len(w.mine)) {
		w.gen++
		n, err := w.log.CutLive(same, w.pEnd, 0, w.gen)
		if err != nil {
			w.t.Fatal(err)
		}
		w.log, w.mine = n, append([]groupRec(nil), w.mine[:same]...)
	}
	w.verified = w.epoch
	to := rapid.IntRange(len(w.mine), len(w.src)).Draw(w.t, "to")
	for _, r := range w.src[len(w.mine):to] {
		if r.epoch != w.log.Chain.Newest() {
			w.log = w.log.WithEpoch(r.epoch, int64(len(w.mine)))
		}
		w.mine = append(w.mine, r)
		w.pEnd++
	}
}

// newGeneration: a take-over, nothing is truncated.
func (w *groupWorld) newGeneration() {
	if w.log.Open().VStart == int64(len(w.mine)) {
		return
	}
	w.gen++
	n, err := w.log.Cut(int64(len(w.mine)), w.pEnd, 0, w.gen)
	if err != nil {
		w.t.Fatal(err)
	}
	w.log = n
}

func offsetOf(t *rapid.T, log []groupRec, latest int32) Offset {
	at := rapid.IntRange(0, len(log)).Draw(t, "at")
	c := Offset{int64(at), -1}
	if at > 0 && rapid.Bool().Draw(t, "epoch") {
		c.Epoch = log[at-1].epoch
	} else if at == len(log) && rapid.Bool().Draw(t, "of the leader") {
		c.Epoch = latest
	}
	return c
}

func (w *groupWorld) commitThere() {
	w.commit = offsetOf(w.t, w.src, w.epoch)
	w.read = append([]groupRec(nil), w.src[:w.commit.At]...)
}

func (w *groupWorld) moveHere() {
	w.dst = offsetOf(w.t, w.mine, -1)
	w.dstRead, w.own = append([]groupRec(nil), w.mine[:w.dst.At]...), true
}

// compare reads both sides.
func (w *groupWorld) compare() *offsetEntry {
	e := &w.entry
	if e.part == nil {
		*e = newEntry(&w.part, 1, timeZero)
	}
	switch {
	case e.sourceRead && e.read.At != w.commit.At:
		w.ownIsLast = false
	case !e.compared || e.dst.At != w.dst.At:
		w.ownIsLast = true
	}
	e.updateSource(&kmsg.OffsetFetchResponseGroupTopicPartition{Offset: w.commit.At, LeaderEpoch: w.commit.Epoch}, false)
	e.release(e.read)
	e.updateDestination(w.dst, false)
	return e
}

// sync is one cycle for the one group. lag is how far behind the end known is.
func (w *groupWorld) sync() {
	w.cycle++
	end := int64(len(w.mine))
	b := Bounds{Log: w.log, End: end, Position: end, Verified: w.verified}
	if rapid.IntRange(0, 9).Draw(w.t, "stale") == 0 {
		b.End = rapid.Int64Range(0, end).Draw(w.t, "end")
		b.Position = b.End
	}
	w.part.Update(b, 0, w.cycle)
	e := w.compare()
	b = w.part.bounds
	cut := w.part.LowestTruncation(e.comparedCycle, w.dst)
	d := Decide(w.commit, w.dst, e.facts(false, Overrides{}), &b, cut)
	e.comparedCycle = w.cycle
	was := w.dst
	if d.Commit || d.Reason == Synced {
		if d.To.At > b.End || d.To.At < b.Start {
			w.t.Fatalf("%+v lies outside [%d, %d]", d.To, b.Start, b.End)
		}
		if re, off := w.log.EndOffsetFor(d.To.Epoch, end); d.To.Epoch >= 0 && (re < 0 || off < d.To.At) {
			w.t.Fatalf("OT-23: a consumer at %+v would find a truncation (%d, %d): %v", d.To, re, off, w.log.Chain)
		}
	}
	if d.Commit {
		// An offset goes back only from above a truncation point, or to where the source's group continues, which an end that lags does not
		// change (M23). A client's commit goes back only if the source's group has moved after the last reading before it.
		sourceIsLower := w.commit.At < was.At || d.To.At < b.End
		clientHasLastWord := w.own && w.ownIsLast
		fell := sourceIsLower && !clientHasLastWord
		lost := was.At > common(w.dstRead, w.mine)
		maybeCut := was.Epoch < 0 && cut >= 0 && was.At > cut // Without an epoch it can't be told better.
		mayGoBack := fell || lost || maybeCut
		if d.To.At < was.At && !mayGoBack {
			w.t.Fatalf("%+v went back to %+v: source %+v, last %+v, bounds %+v", was, d.To, w.commit, e.last, b)
		}
		w.dst, w.own = d.To, false
		w.dstRead = append([]groupRec(nil), w.mine[:d.To.At]...)
	}
	if d.Commit || d.Reason == Synced {
		w.own, w.ownIsLast = false, false
		e.markSynced(timeZero, d.To)
		// H13 (i): nothing of the log here is skipped that the group had not read
		// there, if its commit has an epoch.
		read := common(w.read, w.mine)
		afterLastRead := w.commit.At > 0 && w.commit.At == int64(len(w.read))
		skips := w.commit.Epoch >= 0 && afterLastRead && d.To.At > read
		if skips && w.read[len(w.read)-1].epoch == w.commit.Epoch {
			w.t.Fatalf("%+v skips from %d on: source %+v, chain %v", d.To, read, w.commit, w.log.Chain)
		}
	}
}

// settle lets the mirror catch up: the group is exactly where it is on the
// source, unless it has moved here.
func (w *groupWorld) settle() {
	w.follow()
	for len(w.mine) != len(w.src) || common(w.src, w.mine) != int64(len(w.src)) {
		w.follow()
		if len(w.mine) < len(w.src) {
			w.write()
		}
	}
	w.cycle++
	end := int64(len(w.mine))
	w.part.Update(Bounds{Log: w.log, End: end, Position: end, Verified: w.verified}, 0, w.cycle)
	d := Decide(w.commit, w.dst, w.compare().facts(false, Overrides{}),
		&w.part.bounds, w.part.LowestTruncation(w.entry.comparedCycle, w.dst))
	valid := common(w.read, w.src) == w.commit.At
	switch {
	case !valid:
		return // The source has lost records that the group had read.
	case d.Reason == ClientCommitted && w.own && w.ownIsLast:
		return // A client has committed here after the source's last commit.
	}
	if d.Reason != Synced || d.To.At != w.commit.At {
		w.t.Fatalf("%+v here, %+v there: %+v, chain %v, end %d, verified %d", w.dst, w.commit, d, w.log.Chain, end, w.verified)
	}
}

func TestGroupHistories(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		l := groupLog(t)
		w := &groupWorld{t: t, log: l, commit: noOffset, dst: noOffset, verified: -1}
		w.write()
		w.commitThere()
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			switch rapid.IntRange(0, 7).Draw(t, "step") {
			case 0, 1:
				w.write()
			case 2:
				w.elect()
			case 3:
				w.follow()
			case 4:
				w.newGeneration()
			case 5:
				w.commitThere()
			case 6:
				w.moveHere()
			default:
				w.sync()
			}
		}
		w.settle()
	})
}

var timeZero = time.Unix(1_700_000_000, 0)
