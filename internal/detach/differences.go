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

// Kind is the reason why a record looks different to a consumer that bypasses Lockstep. Either Lockstep hides the record, or Lockstep
// changes it on the way to the consumer.
type Kind string

// These are the reasons why a record looks different to a consumer that bypasses Lockstep. With Header, Lockstep only removes a header from
// the record. With every other reason, Lockstep hides the record.
const (
	Own      Kind = "own"     // written by Lockstep itself, to mark a failover or for a fill
	Copies   Kind = "copies"  // records that the log holds more than once
	Diverged Kind = "cut"     // truncated by a failback or an unclean election, or written directly at the brokers
	Deleted  Kind = "deleted" // below the source's log start offset
	Header   Kind = "header"  // The records have a header that Lockstep has added, protocol.DeltaHeader.
)

// Difference summarises the records of one partition that, for one reason (Kind), look different at the brokers than through Lockstep. A
// detach reports differences so that the operator knows what consumers will get afterwards.
type Difference struct {
	Partition int32 `json:"partition"`
	Kind      Kind  `json:"kind"`
	Records   int64 `json:"records"`
	First     int64 `json:"first_offset"` // First and Last are the brokers' offsets
	Last      int64 `json:"last_offset"`
	// Until estimates when retention will have removed the records. It is nil if the topic has no time limit.
	Until *time.Time `json:"until"`

	newest int64 // the highest timestamp in the log up to Last; retention waits for it to expire
}

// logScan is the result of reading a partition's whole log before a detach. It describes how the records and offsets at the brokers differ
// from those that clients see through Lockstep.
type logScan struct {
	*log
	// prefix describes the hidden records at the beginning of the log. The scan skips them if the detach will delete them.
	prefix        hiddenPrefix
	differences   []Difference
	bytes         int64 // total size of the visible batches
	firstVisibleP int64 // the broker's offset of the first visible record, or the log's end if there is none
	firstVisibleV int64 // the offset that clients see for the first visible record
	shifted       bool  // some record has a different offset at the brokers than through Lockstep
}

// scan reads the whole log to find the records that Lockstep hides from consumers, or changes for them. It also converts the given
// committed offsets from clients' numbering to the broker's, and stores each result in Offset.New.
func (l *log) scan(ctx context.Context, offsets []*Offset) (*logScan, error) {
	out := &logScan{log: l, firstVisibleP: -1}
	offsets = slices.SortedFunc(slices.Values(offsets), func(a, b *Offset) int { return cmp.Compare(a.Old, b.Old) })
	t := l.newTableBuilder(func(r Row) error {
		if out.firstVisibleP < 0 {
			out.firstVisibleP = r.New
		}
		if r.From == 0 && r.Step == 0 {
			out.firstVisibleV = r.To + 1
		}
		// A row of the translation table maps clients' offsets, From to To, to the brokers' offsets from New on. A row with a step of 0
		// covers a hole. It has no records, so it doesn't count as a shift.
		out.shifted = out.shifted || (r.Step != 0 && r.New != r.From)
		for ; len(offsets) > 0 && offsets[0].Old <= r.To; offsets = offsets[1:] {
			offsets[0].New = r.Translate(offsets[0].Old)
		}
		return nil
	})
	var newest int64
	err := l.each(ctx, l.end, false, func(b batch) error {
		newest = max(newest, b.MaxTimestamp())
		below, err := t.addBatch(b)
		if err != nil || b.IsControl() || b.NumRecords() == 0 {
			return err
		}
		first := max(b.P, l.start)
		addDifference := func(kind Kind, offsets int64) {
			out.addDifference(Difference{
				Kind:    kind,
				Records: min(offsets, int64(b.NumRecords())),
				First:   first,
				Last:    first + offsets - 1,
				newest:  newest,
			})
		}
		if !b.visible() {
			addDifference(l.hiddenKind(b), b.PEnd-first)
			return nil
		}
		out.bytes += int64(b.Size())
		if below > 0 {
			addDifference(Deleted, below)
		}
		if b.flags&epoch.FlagRenumbered != 0 {
			addDifference(Header, b.PEnd-first)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return out, t.finish()
}

// hiddenKind returns the reason why a batch is hidden. The batch counts as a duplicate (Copies) if the visible log has the same offsets
// with the same leader epoch.
func (l *log) hiddenKind(b batch) Kind {
	_, stamped := b.ReadStamp()
	chain := l.Log.Chain
	last := b.VEnd - 1
	if b.flags&epoch.FlagRenumbered != 0 {
		count, err := protocol.VirtualCount(b.Batch)
		if err != nil {
			return Diverged
		}
		last = b.V + count - 1
	}
	switch {
	case b.flags&epoch.FlagHidden != 0, fill.Is(b.Batch):
		return Own
	case !stamped:
		return Diverged
	case last < l.Log.Start:
		return Deleted
	case chain.At(last) == b.Epoch, b.visibility == epoch.Late && b.Epoch > chain.Newest():
		// The batch repeats records that clients can already read. `detach --rewrite` appends a copy of the log to the same partition, and
		// that copy stays hidden if the command is interrupted. The test for epoch.Late matches those of its batches whose leader epoch the
		// ledger doesn't list yet.
		return Copies
	}
	return Diverged
}

func (s *logScan) addDifference(d Difference) {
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

// differsFrom reports whether Lockstep hides or changes any record at or after the broker's offset p.
func (s *logScan) differsFrom(p int64) bool {
	return slices.ContainsFunc(s.differences, func(d Difference) bool { return d.Last >= p })
}

// expiry returns the time by which retention will have deleted a record with the given timestamp, or nil if no time limit applies. It adds
// segment.ms, because brokers delete only whole segments, and a segment accepts newer records for that long.
func (c configs) expiry(timestamp int64) *time.Time {
	const century = 100 * 365 * 24 * 3600 * 1000
	if !c.hasPolicy("delete") || timestamp <= 0 || timestamp > 10*century {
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
