package engine

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// indexTxns works out the last stable offset and the aborted transactions from the
// batches, as a broker does. It returns the first offsets of the open ones.
func (l *fakeLog) indexTxns() (open map[int64]int64) {
	open = map[int64]int64{}
	l.aborted = nil
	l.abortedEnd = nil
	l.lso = -1
	for _, b := range l.batches {
		first, begun := open[b.ProducerID()]
		switch {
		case b.IsControl():
			if begun && !b.IsCommitMarker() {
				l.aborted = append(l.aborted, aborted(b.ProducerID(), first)...)
				l.abortedEnd = append(l.abortedEnd, b.BaseOffset())
			}
			delete(open, b.ProducerID())
		case b.IsTransactional() && !begun:
			open[b.ProducerID()] = b.BaseOffset()
		}
	}
	if len(open) > 0 {
		l.lso = slices.Min(slices.Collect(maps.Values(open)))
	}
	return open
}

// committed reports whether the i-th batch is records that are not in a
// transaction, or in one that has its commit marker.
func (l *fakeLog) committed(i int) bool {
	b := l.batches[i]
	if b.IsControl() || !b.IsTransactional() {
		return !b.IsControl()
	}
	marker := slices.IndexFunc(l.batches[i:], func(m protocol.Batch) bool { return m.IsControl() && m.ProducerID() == b.ProducerID() })
	return marker >= 0 && l.batches[i+marker].IsCommitMarker()
}

// play appends one offset for each word: "." is a plain record, "a" a record in a
// transaction of producer a, "a+" its commit and "a-" its abort.
func (s *site) play(script string) {
	s.phys.with("t", 0, func(l *fakeLog) {
		for word := range strings.FieldsSeq(script) {
			b := rawBatch{base: l.end(), n: 1, epoch: l.epoch, maxTS: int64(s.name[0])}
			if word != "." {
				b.pid = int64(word[0])
				b.txn = true
				b.control = len(word) > 1
				b.abort = word[1:] == "-"
			}
			l.append(b.bytes())
		}
		l.indexTxns()
	})
}

func (s *site) openTxns() (open map[int64]int64) {
	s.phys.with("t", 0, func(l *fakeLog) { open = l.indexTxns() })
	return open
}

func (s *site) abortTxns(_ context.Context, _ partkey.Key, txns []epoch.Txn) (found bool, _ error) {
	for id, first := range s.openTxns() {
		if txns == nil || slices.Contains(txns, epoch.Txn{Producer: id, First: first}) {
			s.play(string(rune(id)) + "-")
			found = true
		}
	}
	return found, nil
}

// readable returns the committed records that the site shows, with their offsets.
// Transactions may only lie where virtual and physical offsets are the same.
func (s *site) readable() (offsets []int64, texts []string) {
	shown, _ := s.visible()
	s.phys.mu.Lock()
	defer s.phys.mu.Unlock()
	l := s.phys.log("t", 0)
	for _, b := range shown {
		i, found := slices.BinarySearchFunc(l.batches, b.BaseOffset(), func(x protocol.Batch, base int64) int {
			return cmp.Compare(x.BaseOffset(), base)
		})
		if b.IsTransactional() && !found {
			s.t.Fatalf("%s shows a transactional batch at %d, where its broker has none", s.name, b.BaseOffset())
		}
		if b.IsTransactional() && !l.committed(i) {
			continue
		}
		texts = append(texts, recordTexts([]string{text(s.t, b)}, 0)...)
		_ = protocol.Records(b, func(r protocol.RecordView) bool { // text has checked them
			offsets = append(offsets, b.BaseOffset()+int64(r.OffsetDelta))
			return true
		})
	}
	return offsets, texts
}

func (s *site) offsets() []int64  { o, _ := s.readable(); return o }
func (s *site) records() []string { _, r := s.readable(); return r }

// partition runs f on the running partition, with its lock.
func (s *site) partition(f func(p *Partition) bool) bool {
	p := s.eng.Partition("t", 0)
	p.mu.Lock()
	defer p.mu.Unlock()
	return f(p)
}

// holdsAll waits until the site has fetched its source's log to the end.
func (s *site) holdsAll() {
	s.t.Helper()
	end, newest := s.src.end(), int32(0)
	s.src.phys.with("t", 0, func(l *fakeLog) { newest = l.epoch })
	eventually(s.t, "everything in hand", func() bool {
		s.meta()
		return s.partition(func(p *Partition) bool {
			now := p.syncState()
			if !now.Running || p.rebuilding() {
				return false
			}
			whole := !now.TxnBuffer.Open || now.TxnBuffer.Whole
			return now.FetchedEnd == end && now.Verified == newest && whole
		})
	})
}

// reads waits until readers get the records at these offsets.
func (s *site) reads(offsets ...int64) {
	s.t.Helper()
	eventually(s.t, "records", func() bool { return slices.Equal(s.offsets(), offsets) })
}

// follows waits until the site mirrors, and shows what its source shows.
func (s *site) follows() {
	s.t.Helper()
	for end, pause := time.Now().Add(patience), 2*time.Millisecond; ; pause += pause / 4 { // a look at a long log is costly
		s.meta()
		if s.rec().State == epoch.StateMirroring && s.rec().Shadow == nil && slices.Equal(s.records(), s.src.records()) {
			return
		}
		if time.Now().After(end) {
			s.t.Fatalf("%s is %s (%s) and shows\n%v, its source\n%v", s.name, s.rec().State, s.rec().Error, s.records(), s.src.records())
		}
		time.Sleep(pause)
	}
}

// cutOff makes every Fetch from the site fail until the returned function is called.
func (s *site) cutOff() (mend func()) {
	set := func(f func(*kmsg.FetchRequest) bool) { s.phys.with("t", 0, func(*fakeLog) { s.phys.breakFetch = f }) }
	set(func(*kmsg.FetchRequest) bool { return true })
	return func() { set(nil) }
}

// fakeSpool keeps the spool on a broker of its own.
type fakeSpool struct{ *fakeBroker }

func (s fakeSpool) Leader(context.Context, string, int32, bool) (conns.Leader, error) {
	return conns.Leader{Known: true, Broker: 1, Addr: s.ln.Addr().String(), Epoch: -1}, nil
}

func (s fakeSpool) entries() (n int64) {
	s.with(pipeline.SpoolTopic("t"), 0, func(l *fakeLog) { n = l.end() - l.start })
	return n
}

// spooledAll waits until the transaction buffer has nothing in memory.
func (s *site) spooledAll() {
	s.t.Helper()
	s.holdsAll()
	eventually(s.t, "spooled", func() bool { return s.eng.Memory.pools[priority.Ordinary].TxnBuffers.Used() == 0 })
}

// txnSites are a source A that ends its transactions when asked, and a site B with
// a spool.
func txnSites(t testing.TB) (a, b *site, spool fakeSpool) {
	a = newSite(t, "A")
	b = newSite(t, "B")
	spool = fakeSpool{newFakeBroker(t)}
	b.spool = spool
	b.spoolAfter = time.Hour
	b.tuning.BumpStep = 100
	a.endTxns = func() error { _, err := a.abortTxns(t.Context(), partkey.Key{}, nil); return err }
	return a, b, spool
}
