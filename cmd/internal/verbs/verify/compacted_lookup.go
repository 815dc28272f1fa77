package verify

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// settle takes the keys whose newest record is on one side only, and looks them up on the other side. It returns the
// first difference that remains.
func (p *partition) settle(ctx context.Context, t *keyTable) (*Difference, error) {
	if !t.waiting() {
		return nil, nil
	}
	var first *waitingKey
	for _, lacking := range []side{onSource, onDestination} {
		left, err := p.lookUp(ctx, t, lacking)
		if err != nil {
			return nil, err
		}
		for _, w := range left {
			if first == nil || w.offset < first.offset {
				still, err := p.recordAt(ctx, w.side, w.offset)
				if err != nil {
					return nil, err
				}
				if still != nil { // otherwise this side's cleaner has removed it too
					first = &w
				}
			}
		}
	}
	if first == nil {
		return nil, nil
	}
	r, err := p.recordAt(ctx, first.side, first.offset)
	if r == nil || err != nil {
		return nil, err
	}
	d := &Difference{Kind: KindStale, Offset: first.offset}
	what := "newest record"
	where := p.side(first.side.other()).c.what
	if first.tombstone {
		what = "tombstone"
	}
	d.Detail = fmt.Sprintf("a key's %s is missing on the %s, which has no later one of this key", what, where)
	if first.side == onSource {
		d.Source = r
	} else {
		d.Destination = r
	}
	return d, nil
}

// lookUp re-reads one side and returns the keys whose newest record it lacks without a valid reason.
func (p *partition) lookUp(ctx context.Context, t *keyTable, lacking side) ([]waitingKey, error) {
	type seen struct {
		waitingKey
		older bool // an older record of the key is here
	}
	wanted := map[uint64]*seen{}
	for h, w := range t.keys {
		if w.side != lacking {
			wanted[h] = &seen{waitingKey: w}
		}
	}
	if len(wanted) == 0 {
		return nil, nil
	}
	s := p.side(lacking)
	start, err := s.c.offset(ctx, p.at, logread.Start)
	if err != nil {
		return nil, fmt.Errorf("start of the %s: %w", s.c.what, err)
	}
	end, err := s.c.offset(ctx, p.at, logread.Stable)
	if err != nil {
		return nil, fmt.Errorf("end of the %s: %w", s.c.what, err)
	}
	err = p.eachRecord(ctx, s.c, start, end, func(r *rec) bool {
		if r.view.Key == nil {
			return true
		}
		h, _ := t.hash(r.view.Key)
		w := wanted[h]
		switch {
		case w == nil:
		case r.offset > w.offset:
			delete(wanted, h)
		default:
			w.older = true
		}
		return len(wanted) > 0
	})
	if err != nil {
		return nil, err
	}
	var left []waitingKey
	for _, w := range wanted {
		switch {
		case w.tombstone && !w.older: // the records that it deleted are gone too
		case w.offset < start && (lacking == onSource || p.dueOnSource(w.timestamp)):
		default:
			left = append(left, w.waitingKey)
		}
	}
	return left, nil
}

// eachRecord calls f for one side's records in [from, to), until f returns false.
func (p *partition) eachRecord(ctx context.Context, c *cluster, from, to int64, f func(*rec) bool) error {
	in := c.stream(p.at, from, to)
	defer in.close()
	w := newWalker(in, from, to)
	for {
		r, err := w.record(ctx)
		if err != nil || r == nil || !f(r) {
			return err
		}
		w.pop()
	}
}

// recordAt returns the record at an offset, or nil.
func (p *partition) recordAt(ctx context.Context, s side, offset int64) (found *Record, err error) {
	err = p.eachRecord(ctx, p.side(s).c, offset, offset+1, func(r *rec) bool {
		found = r.report(nil)
		return false
	})
	return found, err
}
