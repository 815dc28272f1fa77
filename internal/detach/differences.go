package detach

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Kind says why a reader at the brokers gets a record otherwise than through Lockstep.
type Kind string

// These are the kinds. Lockstep hides the records of all but the last.
const (
	Own     Kind = "own"     // Lockstep's record of a stop, or filler
	Copies  Kind = "copies"  // records that the log holds more than once
	Cut     Kind = "cut"     // removed by a failback or an unclean election, or written past the proxy
	Deleted Kind = "deleted" // below the source's log start
	Header  Kind = "header"  // records with the header protocol.DeltaHeader
)

// Difference sums up one kind of records in one partition.
type Difference struct {
	Partition int32 `json:"partition"`
	Kind      Kind  `json:"kind"`
	Records   int64 `json:"records"`
	First     int64 `json:"first_offset"` // at the brokers
	Last      int64 `json:"last_offset"`
	// Until estimates when retention will have removed them. It is nil if no time limit applies.
	Until *time.Time `json:"until"`

	newest int64 // the highest timestamp up to Last, which retention must pass
}

// survey is the result of reading one partition.
type survey struct {
	*log
	front       front // what the detach will delete, and the survey has left out
	differences []Difference
	bytes       int64 // of the live batches
	firstLive   int64 // physical offset of the first record that Lockstep shows, or the end
	firstShown  int64 // that record's offset through Lockstep
	shifted     bool  // a record has another offset at the brokers
}

// survey reads the whole log, and sets New in the given offsets.
func (l *log) survey(ctx context.Context, offsets []*Offset) (*survey, error) {
	out := &survey{log: l, firstLive: -1}
	offsets = slices.SortedFunc(slices.Values(offsets), func(a, b *Offset) int { return cmp.Compare(a.Old, b.Old) })
	t := l.tabulator(func(r Row) error {
		if out.firstLive < 0 {
			out.firstLive = r.New
		}
		if r.From == 0 && r.Step == 0 {
			out.firstShown = r.To + 1
		}
		// A row maps the offsets From to To, as clients see them through Lockstep, to the brokers' offsets from New on. A row with a
		// step of 0 covers a hole, so it can't show that a record has another offset at the brokers.
		out.shifted = out.shifted || (r.Step != 0 && r.New != r.From)
		for ; len(offsets) > 0 && offsets[0].Old <= r.To; offsets = offsets[1:] {
			offsets[0].New = r.Translate(offsets[0].Old)
		}
		return nil
	})
	var newest int64
	err := l.each(ctx, l.end, false, func(b batch) error {
		newest = max(newest, b.MaxTimestamp())
		below, err := t.take(b)
		if err != nil || b.IsControl() || b.NumRecords() == 0 {
			return err
		}
		first := max(b.P, l.start)
		note := func(kind Kind, offsets int64) {
			out.note(Difference{
				Kind:    kind,
				Records: min(offsets, int64(b.NumRecords())),
				First:   first,
				Last:    first + offsets - 1,
				newest:  newest,
			})
		}
		if !b.live() {
			note(l.hiddenKind(b), b.PEnd-first)
			return nil
		}
		out.bytes += int64(b.Size())
		if below > 0 {
			note(Deleted, below)
		}
		if b.flags&epoch.FlagRenumbered != 0 {
			note(Header, b.PEnd-first)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return out, t.finish()
}

// hiddenKind takes a dead batch for a copy if the live log has its offsets under the same leader epoch.
func (l *log) hiddenKind(b batch) Kind {
	_, stamped := b.ReadStamp()
	chain := l.Log.Chain
	last := b.VEnd - 1
	if b.flags&epoch.FlagRenumbered != 0 {
		count, err := protocol.VirtualCount(b.Batch)
		if err != nil {
			return Cut
		}
		last = b.V + count - 1
	}
	switch {
	case b.flags&epoch.FlagHidden != 0, fill.Is(b.Batch):
		return Own
	case !stamped:
		return Cut
	case last < l.Log.Start:
		return Deleted
	case chain.At(last) == b.Epoch, b.verdict == epoch.Late && b.Epoch > chain.Newest(): // an unfinished rewrite left the latter
		return Copies
	}
	return Cut
}

func (s *survey) note(d Difference) {
	for i := range s.differences {
		if sum := &s.differences[i]; sum.Kind == d.Kind {
			sum.Records += d.Records
			sum.Last = d.Last
			sum.newest = d.newest
			return
		}
	}
	d.Partition = s.Partition
	s.differences = append(s.differences, d)
}

// differsFrom reports whether a reader at the brokers meets a difference at or after physical offset p.
func (s *survey) differsFrom(p int64) bool {
	return slices.ContainsFunc(s.differences, func(d Difference) bool { return d.Last >= p })
}

// expiry returns when retention will have deleted a record with the given timestamp. Brokers delete whole segments, and
// a segment takes newer records for up to segment.ms.
func (c configs) expiry(timestamp int64) *time.Time {
	const century = 100 * 365 * 24 * 3600 * 1000
	if !c.policy("delete") || timestamp <= 0 || timestamp > 10*century {
		return nil
	}
	for _, key := range []string{"retention.ms", "segment.ms"} {
		ms, err := strconv.ParseInt(c.get(key), 10, 64)
		if err != nil || ms < 0 || ms > century {
			return nil
		}
		timestamp += ms
	}
	return new(time.UnixMilli(timestamp).UTC())
}
