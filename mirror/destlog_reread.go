package mirror

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A recovery, a stop and a start all begin by reading the end of the destination's
// log again.

// physical is a destination partition's log as its leader told.
type physical struct {
	start, end int64 // end: the high watermark
	bound      int64 // what lies at or above it can't be of the open generation, or is unsure
}

// readEnds asks the destination's leader where its log begins and ends, and up
// to where the open span's leader epoch reaches: what was appended later is
// dead, so nothing that is known about offsets above it counts (F4a).
//
// It lends a connection of the destination's pool by itself: the caller must hold
// none ([connPool.with]).
func (p *destLog) readEnds(ctx context.Context, dst leader, l *epoch.Log, m memory, cp *ledger.Checkpoint) (ph physical, err error) {
	ends := p.eng.ends.dst
	if ph.start, err = ends.Look(ctx, dst.addr, p.topic, p.partition, dst.epoch, conns.Earliest); err != nil {
		return ph, err
	}
	// A new leader's high watermark may lag behind what was acknowledged: give
	// it a moment before it counts as lost.
	confirmed := int64(0)
	switch {
	case m.known:
		confirmed = m.tail.p
	case cp != nil:
		confirmed = cp.P
	}
	for try := 0; ; try++ {
		if ph.end, err = ends.Look(ctx, dst.addr, p.topic, p.partition, dst.epoch, conns.Latest); err != nil {
			return ph, err
		}
		if ph.end >= confirmed || try >= 4 {
			break
		}
		pause(ctx, 100*time.Millisecond<<try)
	}
	ph.bound = ph.end
	if m.unsure >= 0 {
		ph.bound = min(ph.bound, m.unsure)
	}
	o := l.Open()
	if o == nil || o.PEpoch == dst.epoch {
		return ph, nil
	}
	if dst.epoch < o.PEpoch {
		return ph, fmt.Errorf("the destination's metadata has leader epoch %d, the ledger %d: waiting for newer metadata (if it stays so the topic was re-created)", dst.epoch, o.PEpoch)
	}
	err = p.eng.dst.With(ctx, dst.addr, func(c *kconn.Conn) error {
		_, end, err := conns.EndOfEpoch(ctx, c, p.topic, p.partition, dst.epoch, o.PEpoch)
		if err == nil && end >= 0 {
			ph.bound = min(ph.bound, end)
		}
		return err
	})
	return ph, err
}

// lastBelow is the tail of log n, whose open generation has just been opened:
// the last batch that is live in it.
func (p *destLog) lastBelow(ctx context.Context, c *kconn.Conn, n *epoch.Log, dst leader, ph physical) (tail, error) {
	o := n.Open()
	t := tail{vEnd: o.VStart, chainEnd: o.VStart, p: min(o.PStart, ph.end), gen: -1}
	found, err := p.walkBack(ctx, c, n, dst, ph)
	if err == nil && found != nil {
		t = tail{vEnd: found.V, chainEnd: found.ChainEnd, p: found.P, open: found.Open, openAt: found.Open, gen: found.Gen}
	}
	return t, err
}

// anchor is the newest place below ph.bound known to be the end of a live
// batch: recovery reads forward from it, so that the chain is checked. It is
// what was confirmed to this owner, or the ledger's checkpoint, or else looked
// for backwards from the end, on a compacted topic from the beginning of the
// open generation, as nobody has said that all in it was looked at (H1); nil when
// there is none.
func (p *destLog) anchor(ctx context.Context, c *kconn.Conn, l *epoch.Log, dst leader, ph physical, cp *ledger.Checkpoint, m memory) (*epoch.Checkpoint, error) {
	if m.below > 0 {
		ph.bound = min(ph.bound, m.below)
	}
	fits := func(at int64) bool { return at <= ph.bound && at > ph.start }
	if m.known {
		if t := m.tail; t.gen >= 0 && fits(t.p) {
			return &epoch.Checkpoint{Gen: t.gen, V: t.vEnd, ChainEnd: t.chainEnd, P: t.p, Position: t.position, LastEpoch: t.epoch, Open: t.openAt, Under: t.under}, nil
		}
		for i := len(m.recent) - 1; i >= 0; i-- {
			if t := m.recent[i]; fits(t.p) {
				return &epoch.Checkpoint{Gen: t.gen, V: t.vEnd, ChainEnd: t.chainEnd, P: t.p, Position: t.vEnd, LastEpoch: t.epoch, Open: t.open}, nil
			}
		}
	} else if cp != nil && (fits(cp.P) || cp.P <= ph.start) {
		return &epoch.Checkpoint{Gen: cp.Gen, V: cp.V, ChainEnd: cp.ChainEnd, P: cp.P, Position: cp.Position, EndShown: cp.EndShown, LastEpoch: cp.LastEpoch, Open: cp.Open, Under: cp.Under}, nil
	}
	if o := l.Open(); p.compacted && !m.known && cp == nil && o != nil && o.Kind == epoch.Mirrored {
		ph.bound = min(ph.bound, o.PStart)
	}
	return p.walkBack(ctx, c, l, dst, ph)
}

// readTail runs epoch's recovery against the log.
func (p *Partition) readTail(ctx context.Context, c *kconn.Conn, l *epoch.Log, dst leader, in epoch.RecoverInput) (epoch.Recovered, error) {
	rec := l.Recover(in)
	var renumbered protocol.Batch // the last one that may be live
	ts := int64(-1)
	for {
		from, to, more := rec.Next()
		if !more {
			break
		}
		err := conns.ReadBatches(ctx, c, dst.of(p.topic, p.partition), from, to, func(raw protocol.Batch) error {
			b := readHeader(raw)
			if _, v := l.Classify(b); v == epoch.Live && b.Stamped {
				ts = raw.MaxTimestamp()
				if b.VCount == 0 {
					renumbered = append(renumbered[:0], raw...)
				}
			}
			rec.Feed(b)
			return nil
		})
		if err != nil {
			return epoch.Recovered{}, err
		}
	}
	p.mu.Lock()
	p.lastTS = ts
	p.mu.Unlock()
	got := rec.Result()
	if got.NeedVCount && len(renumbered) > 0 {
		b := readHeader(renumbered)
		n, err := protocol.VirtualCount(renumbered)
		if err != nil {
			return got, fail(reasonDestination, "the destination's batch at offset %d can't be read: %w", b.P, err)
		}
		b.VCount = n
		rec.Feed(b)
		got = rec.Result()
	}
	for _, v := range []epoch.Verdict{epoch.Foreign, epoch.Gap} {
		p.met.verdict(v, got.Count[v])
	}
	return got, nil
}

// walkBack looks at ever longer stretches before ph.bound until one holds a
// batch that is live by its header. The chain can't be checked backwards; a
// recovery that reads from there checks what follows.
func (p *destLog) walkBack(ctx context.Context, c *kconn.Conn, l *epoch.Log, dst leader, ph physical) (*epoch.Checkpoint, error) {
	var found *epoch.Checkpoint
	hi := ph.bound
	for step := int64(1); hi > ph.start && found == nil; step *= 4 {
		lo := max(ph.start, hi-step)
		first := lo
		err := conns.ReadBatches(ctx, c, dst.of(p.topic, p.partition), lo, hi, func(raw protocol.Batch) error {
			b := readHeader(raw)
			first = min(first, b.P)
			if pl, v := l.Classify(b); v == epoch.Live && b.Stamped {
				// The true end of a renumbered batch is read again by readTail,
				// unless this says it is known: so it must not be too high.
				found = &epoch.Checkpoint{Gen: b.Gen, V: pl.VEnd, ChainEnd: b.ChainEnd(), P: b.PEnd(), Position: pl.VEnd, LastEpoch: b.Epoch, Open: b.Flags&epoch.FlagOpen != 0}
				if b.VCount == 0 {
					n, err := protocol.VirtualCount(raw)
					if err != nil {
						return fail(reasonDestination, "the destination's batch at offset %d can't be read: %w", b.P, err)
					}
					found.V, found.Position = b.V+n, b.V+n
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		hi = first
	}
	return found, nil
}

// memory is what the owner knows from before, not from the ledger.
type memory struct {
	known  bool // tail is what was confirmed to it
	tail   tail
	recent []tail // confirmed before it, some of them, oldest first
	unsure int64  // -1: none
	// below, if not 0: look at all that lies at or behind it (suspect).
	below int64
}

// memory is what this owner remembers. mu is held.
func (p *Partition) memory() memory {
	m := memory{known: p.everRan, tail: p.tail, recent: p.recent.list(), unsure: p.unsure}
	if p.suspect != nil {
		m.below = p.suspect.from
	}
	return m
}

// reread finds the last live batch below ph.bound. The anchor is what the
// reading rested on.
func (p *Partition) reread(ctx context.Context, c *kconn.Conn, l *epoch.Log, dst leader, ph physical, cp *ledger.Checkpoint, m memory) (epoch.Recovered, *epoch.Checkpoint, error) {
	anchor, err := p.anchor(ctx, c, l, dst, ph, cp, m)
	if err != nil {
		return epoch.Recovered{}, nil, err
	}
	in := epoch.RecoverInput{
		PStart: ph.start, PEnd: ph.end, LeaderEpoch: dst.epoch,
		Unsure: ph.bound < ph.end || m.unsure >= 0, UnsureBase: ph.bound,
		// Another owner's last write may land at any time; a clean hand-over
		// would say no, but one ledger write is needed to take over anyway.
		MayLand: !m.known, Checkpoint: anchor,
	}
	if p.compacted {
		in.CleanedBelow = ph.end
	}
	got, err := p.readTail(ctx, c, l, dst, in)
	return got, anchor, err
}
