package diverged

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// world is one cluster through failovers and failbacks. Its ledger changes by the rules of package epoch. It tracks the visible and the
// truncated records by bookkeeping alone: each record has a value of its own.
type world struct {
	t         require.TestingT
	compacted bool

	// history is the log that counts: this cluster's while it is STOPPED, and otherwise the source's.
	history    []*entry
	start, end int64
	epoch      int32 // the source's
	highest    int32 // of all epochs so far

	phys    memlog.Log
	stored  map[int64]*entry // what each physical batch was made from, with the records that it has
	book    epoch.Book
	cut     *ledger.Truncation
	stops   []*restore.Failover
	shown   map[int64]bool // the visible physical batches
	shadow  map[int64]bool // those that will be
	zombies []zombie

	position, chainEnd int64
	open               map[int64]*transaction
	names              int
}

type entry struct {
	v     int64
	epoch int32
	memlog.Batch
	txn    *transaction
	marker bool
}

type transaction struct {
	first, marker int64 // virtual; marker is -1 while it is open
	committed     bool
}

type zombie struct {
	b protocol.Batch
	e *entry
}

func (e *entry) end() int64 { return e.v + int64(max(len(e.Records), 1)) }

func (e *entry) counts() bool { return !e.marker && (e.txn == nil || e.txn.committed) }

func (e *entry) copy() *entry {
	c := *e
	c.Records = slices.Clone(e.Records)
	return &c
}

// newWorld begins as a source that Lockstep will take over, or as an empty mirror.
func newWorld(t require.TestingT, compacted, source bool) *world {
	w := &world{t: t, compacted: compacted, stored: map[int64]*entry{}, shown: map[int64]bool{}, open: map[int64]*transaction{}}
	w.book.Log = epoch.Adopt(epoch.Chain{{}}, 0)
	if !source {
		w.book.Log = &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Mirrored, Gen: 1, PEnd: -1}}, LastGen: 1}
	}
	return w
}

func (w *world) take(b epoch.Book, err error) {
	require.NoError(w.t, err)
	w.book = b
}

func (w *world) stopped() bool { return w.book.BeforeCut() }

func (w *world) name() string { w.names++; return fmt.Sprint(w.names) }

func (w *world) gen() int16 {
	gen, err := w.book.NextGeneration(-1)
	require.NoError(w.t, err)
	return gen
}

func (w *world) batch(keys ...string) memlog.Batch {
	b := memlog.Batch{Time: 1000} // all records look alike, but for their values
	for _, k := range keys {
		b.Records = append(b.Records, memlog.Record{Key: k, Value: w.name()})
	}
	return b
}

func (w *world) land(b protocol.Batch, e *entry) int64 {
	p := w.phys.Append(b)
	w.stored[p] = e.copy()
	return p
}

// add appends to the history. While STOPPED, that is a write to this cluster.
func (w *world) add(e *entry, b protocol.Batch) {
	e.v, e.epoch = w.end, w.epoch
	if w.stopped() {
		e.v, e.epoch = w.book.Log.NativeEnd(w.phys.End), w.phys.Epoch+w.book.Log.Open().Bump
		w.shown[w.land(b, e)] = true
	}
	w.history, w.end, w.highest = append(w.history, e), e.end(), max(w.highest, e.epoch)
}

func (w *world) write(keys ...string) {
	e := &entry{Batch: w.batch(keys...)}
	w.add(e, e.Bytes())
}

// writeIn writes in a producer's transaction. One on the source is aborted, because committed ones are plain to a mirror.
func (w *world) writeIn(producer int64, keys ...string) {
	e := &entry{Batch: w.batch(keys...), txn: &transaction{}}
	e.Transactional, e.Producer = true, producer
	if w.stopped() {
		if w.open[producer] == nil {
			w.open[producer] = &transaction{first: w.book.Log.NativeEnd(w.phys.End), marker: -1}
		}
		e.txn = w.open[producer]
	}
	w.add(e, e.Bytes())
}

func (w *world) endTransaction(producer int64, commit bool) {
	if txn := w.open[producer]; txn != nil {
		e := &entry{marker: true}
		w.add(e, memlog.Marker(producer, commit))
		txn.marker, txn.committed = e.v, commit
		delete(w.open, producer)
	}
}

// elect changes the leader of the cluster that clients write to.
func (w *world) elect() {
	if w.stopped() {
		w.phys.Epoch++
	} else {
		w.epoch++
		w.highest = max(w.highest, w.epoch)
	}
}

// bypass writes past the proxy of a mirror.
func (w *world) bypass() {
	e := &entry{Batch: w.batch("direct")}
	w.land(e.Bytes(), e)
}

func (w *world) stamp(e *entry) protocol.Batch {
	b := e.Bytes()
	s := protocol.Stamp{V: e.v, Hole: uint8(min(e.v-w.chainEnd, 255)), Gen: w.book.Work().Open().Gen, Epoch: e.epoch}
	if b.HasHoles() {
		s.Flags = epoch.FlagRenumbered
	}
	b, err := protocol.Densify(b, false, protocol.DefaultMaxOut)
	require.NoError(w.t, err)
	require.NoError(w.t, b.WriteStamp(s))
	return b
}

func (w *world) next() *entry {
	i := slices.IndexFunc(w.history, func(e *entry) bool { return e.v >= w.position && e.v >= w.start && e.exists() })
	if i < 0 {
		return nil
	}
	e := w.history[i]
	w.book = w.book.WithWork(w.book.Work().WithEpoch(e.epoch, e.v))
	return e
}

func (e *entry) exists() bool {
	return e.marker || slices.ContainsFunc(e.Records, func(r memlog.Record) bool { return !r.Removed })
}

// mirror takes up to n of the source's batches.
func (w *world) mirror(n int) {
	for range n {
		e := w.next()
		if e != nil {
			w.position = e.end()
			if e.counts() {
				b, into := w.stamp(e), w.shown
				if w.book.Shadow != nil {
					into = w.shadow
				}
				into[w.land(b, e)], w.chainEnd = true, e.v+int64(b.NumRecords())
			}
		}
		if s := w.book.Shadow; s != nil && (e == nil || w.position >= s.Target) {
			w.take(w.book.Switch(s.Target))
			w.shown, w.position = w.shadow, max(w.position, s.Target)
		}
	}
}

// giveUp sends the next batch and gets no response. It may land at any later time.
func (w *world) giveUp() {
	if e := w.next(); e != nil && e.counts() {
		w.zombies = append(w.zombies, zombie{w.stamp(e), e.copy()})
		w.cutTo(w.position)
	}
}

func (w *world) landLate() {
	if len(w.zombies) > 0 {
		w.land(w.zombies[0].b, w.zombies[0].e)
		w.zombies = w.zombies[1:]
	}
}

// liveEnds returns where the visible batches end.
func (w *world) liveEnds() (v, p int64) {
	p = -1
	for _, b := range w.phys.All {
		if w.shown[b.BaseOffset()] {
			v, p = w.stored[b.BaseOffset()].end(), b.NextOffset()
		}
	}
	return v, p
}

// cutTo opens a generation, and reports whether visible records are gone.
func (w *world) cutTo(t int64) bool {
	end, p := w.liveEnds()
	recovers := !w.stopped()
	w.take(w.book.Cut(epoch.CutTo{T: t, VEnd: end, PEnd: w.phys.End, PEpoch: w.phys.Epoch, Gen: w.gen()}))
	if recovers {
		w.book.Log = w.book.Log.WithLiveEnd(p)
	}
	t = w.book.Log.Open().VStart
	maps.DeleteFunc(w.shown, func(p int64, _ bool) bool { return w.stored[p].v >= t })
	w.position, w.chainEnd = t, t
	return t < end
}

// rebuild begins to rebuild the log beside the visible one, after a truncation.
func (w *world) rebuild() {
	w.take(w.book.Beside(epoch.ShadowStart{From: w.start, Target: w.position, PEnd: w.phys.End, PEpoch: w.phys.Epoch, Gen: w.gen()}))
	w.shadow = map[int64]bool{}
	w.position = w.start
	w.chainEnd = w.start
}

func (w *world) keep(below int64) {
	w.history = slices.DeleteFunc(w.history, func(e *entry) bool { return e.v >= below })
	w.end = below
}

// loseTail is an unclean election on the source.
func (w *world) loseTail(t int64) {
	if t <= w.start || slices.ContainsFunc(w.history, func(e *entry) bool { return e.txn != nil && e.txn.first < t && t <= e.txn.marker }) {
		return
	}
	w.keep(t)
	w.epoch, w.highest = w.highest+1, w.highest+1
	if w.cutTo(min(t, w.position)) && w.compacted {
		w.rebuild()
	}
}

func (w *world) failover(level bool) {
	w.keep(w.position)
	e := epoch.End{V: w.position, P: w.phys.End, Leader: w.phys.Epoch, Last: -1, Compacted: w.compacted}
	_, e.LivePEnd = w.liveEnds()
	if len(w.phys.All) > 0 {
		e.Last = w.phys.All[len(w.phys.All)-1].PartitionLeaderEpoch()
	}
	l, err := w.book.Log.OpenAtEnd(e, 1000)
	require.NoError(w.t, err)
	if levelled, err := l.Level(w.phys.End, nil); level && err == nil {
		l = levelled
	}
	w.book.Log, w.end = l, l.Open().VStart
	w.stops = append(w.stops, &restore.Failover{Span: *l.Open(), End: -1, Log: *l, Lineage: w.book.Self.Lineage})
}

// closeNative returns the virtual end that a failback finds.
func (w *world) closeNative() int64 {
	var broker epoch.Chain
	for _, b := range w.phys.All {
		broker = broker.Assign(b.PartitionLeaderEpoch(), b.BaseOffset())
	}
	w.book.Log = w.book.Log.Join(broker)
	return w.book.Log.NativeEnd(w.phys.End)
}

func (w *world) started() {
	if n := len(w.stops); n > 0 {
		s := w.stops[n-1]
		s.End, s.Log, s.Lineage = w.phys.End, *w.book.Log, w.book.Self.Lineage
	}
	for _, producer := range slices.Sorted(maps.Keys(w.open)) {
		w.land(memlog.Marker(producer, false), &entry{marker: true})
	}
	clear(w.open)
}

// failback follows a cluster that has failed over when it had mirrored this one up to lmo.
func (w *world) failback(lmo int64) {
	end, t := w.closeNative(), lmo
	for i, e := range w.history {
		txn := e.txn
		begunBefore := txn != nil && e.v < lmo
		if begunBefore && (txn.marker < 0 || txn.marker >= lmo) {
			// The failover has left the transaction out, because its marker was not mirrored.
			if txn.committed || txn.marker < 0 {
				t = min(t, e.v)
			}
			w.history[i] = &entry{
				v:     e.v,
				epoch: e.epoch,
				Batch: memlog.Batch{Records: slices.Repeat([]memlog.Record{{Removed: true}}, len(e.Records))},
			}
		}
	}
	w.keep(lmo)
	w.epoch, w.highest = w.highest+100, w.highest+100
	live := w.cutTo(t)
	w.book.Self = w.book.Self.Renew(w.name(), w.position)
	w.cut = &ledger.Truncation{From: w.position, End: end}
	w.started()
	if live && w.compacted {
		w.rebuild()
	}
}

func (w *world) empty(start int64) {
	w.take(w.book.Empty(start, epoch.CutTo{PEnd: w.phys.End, PEpoch: w.phys.Epoch, Gen: w.gen()}, w.name()))
	w.shown = map[int64]bool{}
	w.position = start
	w.chainEnd = start
}

// discard follows a source that has nothing in common with this log, and counts its epochs and offsets from 0.
func (w *world) discard() {
	w.cut = &ledger.Truncation{From: w.book.Log.Start, End: w.closeNative()}
	w.history = nil
	w.start = 0
	w.end = 0
	w.epoch = 0
	w.empty(0)
	w.started()
}

// trimSource deletes the source's records below v.
func (w *world) trimSource(v int64) {
	w.start = max(w.start, v)
	if w.start > w.position {
		w.empty(w.start)
	}
	w.book.Log = w.book.Log.AdvanceStart(w.start)
}

// cleanSource removes the records that a later one with their key has replaced, and the aborted ones.
func (w *world) cleanSource() {
	later := map[string]bool{}
	for _, e := range slices.Backward(w.history) {
		for i, r := range slices.Backward(e.Records) {
			e.Records[i].Removed = r.Removed || later[r.Key] || !e.counts()
			later[r.Key] = later[r.Key] || !e.Records[i].Removed
		}
	}
}

// drop removes a physical batch, as retention or the cleaner does.
func (w *world) drop(i int) {
	p := w.phys.All[i].BaseOffset()
	for _, e := range w.history {
		if w.shown[p] && e.v == w.stored[p].v {
			for i := range e.Records {
				e.Records[i].Removed = true
			}
		}
	}
	w.phys.All = slices.Delete(w.phys.All, i, i+1)
	delete(w.shown, p)
}

// trim lets retention take the oldest batch.
func (w *world) trim() {
	if len(w.phys.All) > 1 {
		w.drop(0)
		w.phys.Start = w.phys.All[0].BaseOffset()
		w.book.Log = w.book.Log.DropBelow(w.phys.Start)
	}
}

// clean lets the cleaner take a batch, if later visible ones have all its keys.
func (w *world) clean(i int) {
	later := map[string]bool{}
	for _, b := range w.phys.All[i+1:] {
		if e := w.stored[b.BaseOffset()]; w.shown[b.BaseOffset()] && e.counts() {
			for _, r := range e.Records {
				later[r.Key] = later[r.Key] || !r.Removed
			}
		}
	}
	e := w.stored[w.phys.All[i].BaseOffset()]
	if !e.marker && !slices.ContainsFunc(e.Records, func(r memlog.Record) bool { return !r.Removed && !later[r.Key] }) {
		w.drop(i)
	}
}

func (w *world) record() *ledger.PartitionState {
	return &ledger.PartitionState{
		Log:     *w.book.Log,
		Shadow:  w.book.Shadow,
		Lineage: w.book.Self.Lineage,
		Past:    w.book.Self.Before,
		Cut:     w.cut,
	}
}

// diverged returns the records that the product reports.
func (w *world) diverged() (all []Record) {
	ctx := context.Background()
	f, err := newScan(w.record(), w.stops, w.compacted).run(ctx, &w.phys)
	require.NoError(w.t, err)
	require.NoError(w.t, f.each(ctx, &w.phys, func(r Record) error { all = append(all, r); return nil }))
	return all
}

// check holds the report against the rule.
func (w *world) check() {
	listed := map[string]Record{}
	for _, r := range w.diverged() {
		require.NotContains(w.t, listed, string(r.Value), "it is listed twice")
		listed[string(r.Value)] = r
	}
	deleted, visible := map[string]bool{}, map[string]bool{}
	for _, e := range w.history {
		for _, r := range e.Records {
			deleted[r.Value] = r.Removed || e.v < w.start
		}
	}
	for p := range w.shown {
		for _, r := range w.stored[p].Records {
			visible[r.Value] = visible[r.Value] || !r.Removed
		}
	}
	for _, b := range w.phys.All {
		e := w.stored[b.BaseOffset()]
		for i, r := range e.Records {
			got, is := listed[r.Value]
			switch {
			case r.Removed, w.book.Shadow != nil && w.shadow[b.BaseOffset()]: // a rebuild's batch counts once it is shown
			case !e.counts():
				require.False(w.t, is, "record %s was never committed", r.Value)
			case visible[r.Value]:
				require.False(w.t, is, "record %s is visible, and listed too", r.Value)
			case !is:
				require.True(w.t, deleted[r.Value], "record %s at %d(%d) is neither visible nor listed", r.Value, e.v+int64(i), e.epoch)
			case r.Key != "direct":
				require.Equal(w.t, []int64{e.v + int64(i), int64(e.epoch)}, []int64{got.Offset, int64(got.Epoch)}, "the place of record %s",
					r.Value)
			}
		}
	}
}
