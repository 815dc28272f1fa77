package verify

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// resolveUnmatched takes the keys whose newest record is on only one cluster, and looks them up on the other cluster. It returns the first
// difference that compaction and retention don't explain.
func (p *partitionJob) resolveUnmatched(ctx context.Context, t *keyTable) (*Difference, error) {
	if !t.hasUnmatched() {
		return nil, nil
	}
	var first *unmatchedKey
	for _, lacking := range []side{onSource, onDestination} {
		unexplained, err := p.findUnexplained(ctx, t, lacking)
		if err != nil {
			return nil, err
		}
		for _, w := range unexplained {
			if first == nil || w.offset < first.offset {
				still, err := p.recordAt(ctx, w.side, w.offset)
				if err != nil {
					return nil, err
				}
				if still != nil { // otherwise this cluster's log cleaner has now removed the record too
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
	where := p.side(first.side.other()).c.role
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

// findUnexplained reads the partition again from the given cluster. It returns the keys whose newest record is missing on that cluster,
// except where compaction or retention explains the absence.
func (p *partitionJob) findUnexplained(ctx context.Context, t *keyTable, lacking side) ([]unmatchedKey, error) {
	type seen struct {
		unmatchedKey
		older bool // this cluster has an older record with the key
	}
	wanted := map[uint64]*seen{}
	for h, w := range t.keys {
		if w.side != lacking {
			wanted[h] = &seen{unmatchedKey: w}
		}
	}
	if len(wanted) == 0 {
		return nil, nil
	}
	s := p.side(lacking)
	start, err := s.c.offset(ctx, p.at, logread.Start)
	if err != nil {
		return nil, fmt.Errorf("start of the %s: %w", s.c.role, err)
	}
	end, err := s.c.offset(ctx, p.at, logread.Stable)
	if err != nil {
		return nil, fmt.Errorf("end of the %s: %w", s.c.role, err)
	}
	err = p.eachRecord(ctx, s.c, start, end, func(r *decodedRecord) bool {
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
	var unexplained []unmatchedKey
	for _, w := range wanted {
		switch {
		case w.tombstone && !w.older:
			// This cluster lacks the tombstone, but has no older record with its key either. Compaction explains that.
		case w.offset < start && (lacking == onSource || p.deletableOnSource(w.timestamp)):
		default:
			unexplained = append(unexplained, w.unmatchedKey)
		}
	}
	return unexplained, nil
}

// eachRecord calls f for each of the partition's records in [from, to) on one cluster, until f returns false.
func (p *partitionJob) eachRecord(ctx context.Context, c *cluster, from, to int64, f func(*decodedRecord) bool) error {
	in := c.stream(p.at, from, to)
	defer in.close()
	w := newRecordIterator(in, from, to)
	for {
		r, err := w.peek(ctx)
		if err != nil || r == nil || !f(r) {
			return err
		}
		w.pop()
	}
}

// recordAt returns the record at an offset, or nil.
func (p *partitionJob) recordAt(ctx context.Context, s side, offset int64) (found *Record, err error) {
	err = p.eachRecord(ctx, p.side(s).c, offset, offset+1, func(r *decodedRecord) bool {
		found = r.toRecord(nil)
		return false
	})
	return found, err
}
