package rescue

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Path is the admin route at which an instance hands out the entries of a ledger that it has seen go.
const Path = "/v1/ledger"

// exportFormat is the only format of an Export so far.
const exportFormat = 1

// Export is a copy of the ledger.
type Export struct {
	Format  int       `json:"format"`
	Cluster string    `json:"cluster"`
	At      time.Time `json:"at"`
	// Remembered says that the entries come from an instance's memory. They are then a little older than Ends.
	Remembered bool `json:"remembered,omitempty"`
	// Ends holds the partitions' ends at the brokers, by record key. Whatever has happened since has left batches above.
	Ends    map[string]int64 `json:"ends"`
	Entries []ledger.Entry   `json:"entries"`
}

// NewExport notes the ends of the destination's partitions, and only then calls read for the ledger's entries.
func NewExport(ctx context.Context, cl *kgo.Client, read func() (entries []ledger.Entry, remembered bool, err error)) (*Export, error) {
	md, err := ask.All(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("look up the destination's topics: %w", err)
	}
	logs := logsOf(ctx, md)
	x := &Export{Format: exportFormat, Cluster: md.Cluster, At: time.Now().UTC(), Ends: map[string]int64{}}
	x.Entries, x.Remembered, err = read()
	if err != nil {
		return nil, err
	}
	for _, e := range x.Entries {
		k, _ := ledger.ParseKey([]byte(e.Key))
		if of := logs[k.Topic]; k.Kind == ledger.KindPartitionState && int(k.Partition) < len(of) && of[k.Partition].err == nil {
			x.Ends[e.Key] = of[k.Partition].end
		}
	}
	return x, nil
}

// Covers reports whether x makes an earlier export needless, so that it may replace it. x must have been read from the same cluster's
// brokers, and have the ledger entry of each partition that the earlier one has.
func (x *Export) Covers(earlier *Export) bool {
	has := map[string]bool{}
	for _, e := range x.Entries {
		has[e.Key] = true
	}

	switch {
	case earlier.Format != x.Format || earlier.Cluster != x.Cluster:
		return false // The earlier export is of another format, or of another cluster's ledger.
	case x.Remembered:
		// The entries come from an instance's memory of a ledger that is gone, and may be older than the earlier export's.
		return false
	}
	return !slices.ContainsFunc(earlier.Entries, func(e ledger.Entry) bool {
		k, _ := ledger.ParseKey([]byte(e.Key))
		return k.Kind == ledger.KindPartitionState && !has[e.Key]
	})
}

// imported is a record of an export that the ledger lacks.
type imported struct {
	Outcome
	record *ledger.PartitionState
	own    []ledger.Entry // its checkpoint and command
}

// Import brings back the partitions that have no readable record, if their logs show that nothing has changed since the
// export. It also adds the other entries that the ledger lacks, and overwrites nothing that can be read.
//
// trust accepts a partition even though retention has removed batches that were written after the export.
func (s Site) Import(ctx context.Context, x *Export, trust bool) ([]Outcome, error) {
	md, err := describe(ctx, s.Client)
	switch {
	case err != nil:
		return nil, err
	case x.Format != exportFormat:
		return nil, fmt.Errorf("the file is no export of a ledger that this release can read: its format is %d, not %d",
			x.Format, exportFormat)
	case x.Cluster != md.Cluster:
		return nil, fmt.Errorf("the file holds the ledger of cluster %q, and the destination is cluster %q", x.Cluster, md.Cluster)
	}
	parts, others, switches, err := s.lacking(x)
	if err != nil {
		return nil, err
	}
	stops, err := ReadStops(ctx, s.Client)
	if err != nil {
		return nil, err
	}
	logs := logsOf(ctx, md)
	if err := inParallel(ctx, parts, func(ctx context.Context, _ int, p *imported) error {
		if err := cmp.Or(p.judge(ctx, x, logs[p.Topic], trust), stops.outdate(p.record)); err != nil {
			p.Problem = err.Error()
		}
		return ctx.Err()
	}); err != nil {
		return nil, err
	}
	outcomes := []Outcome{}
	var records []ledger.Entry
	for _, p := range parts {
		if p.Problem == "" {
			e, err := ledger.EntryOf(p.record)
			if err != nil {
				return nil, err
			}
			p.State = p.record.State
			others = append(others, p.own...)
			records = append(records, e)
		} else if s.View.Partition(p.Topic, p.Partition).Lost() != nil {
			delete(switches, p.record.Mirror) // the clients may have been switched since
		}
		outcomes = append(outcomes, p.Outcome)
	}
	if len(records) == 0 { // the ledger may be whole, and have deleted the other entries on purpose
		return outcomes, nil
	}
	for _, e := range switches {
		others = append(others, e)
	}
	// A record opens its partition to clients, so the notes that may close it come first.
	if err := s.Writer.PutEntries(ctx, others...); err != nil {
		return nil, err
	}
	return outcomes, s.Writer.PutEntries(ctx, records...)
}

// lacking sorts the entries of an export that the ledger lacks. switches holds the states of switches by mirror.
func (s Site) lacking(x *Export) (parts []*imported, others []ledger.Entry, switches map[string]ledger.Entry, err error) {
	present, err := s.View.Entries()
	if err != nil {
		return nil, nil, nil, err
	}
	has := map[string]bool{}
	own := map[string][]ledger.Entry{}
	for _, e := range present {
		has[e.Key] = true
	}
	switches = map[string]ledger.Entry{}
	for _, e := range x.Entries {
		var compact bytes.Buffer
		if err := json.Compact(&compact, e.Value); err != nil {
			return nil, nil, nil, fmt.Errorf("the file's entry %q: %w", e.Key, err)
		}
		e.Value = compact.Bytes()
		content, err := ledger.Decode([]byte(e.Key), e.Value)
		if err != nil {
			return nil, nil, nil, fmt.Errorf("the file is damaged, so nothing is imported: %w", err)
		}
		if has[e.Key] {
			continue
		}
		switch c := content.(type) {
		case *ledger.PartitionState:
			if !ledger.IsDrillTopic(c.Topic) {
				parts = append(parts, &imported{Outcome: Outcome{Topic: c.Topic, Partition: c.Partition}, record: c})
			}
		case *ledger.Checkpoint, *ledger.Command:
			k, _ := ledger.ParseKey([]byte(e.Key))
			key := ledger.PartitionKey(k.Topic, k.Partition)
			own[key] = append(own[key], e)
		case *ledger.Note:
			switch topic := c.Topic(); {
			case c.OfSwitch() && !s.View.ClientLocation(c.ID).Known:
				switches[c.ID] = e
			case c.OfSwitch(), c.Scope() == ledger.PerLedger, s.View.HasTopic(topic) && !s.View.Lost(topic): // the ledger knows better
			default:
				others = append(others, e)
			}
		default:
			others = append(others, e)
		}
	}
	for _, p := range parts {
		p.own = own[p.record.Key()]
	}
	return parts, others, switches, nil
}

// judge reads what was written after the export, and fails unless the record describes that too. It adds the source's
// later leader epochs to the record.
func (p *imported) judge(ctx context.Context, x *Export, logs []*physical, trust bool) error {
	// logs holds the brokers' logs of the topic, by partition. Another topic id means that the topic was created again under the same
	// name, and the exported entry would map the offsets of another log.
	gone := int(p.Partition) >= len(logs)
	if gone || (!p.record.TopicID.IsZero() && p.record.TopicID != logs[p.Partition].TopicID) {
		return errors.New("the brokers no longer have the topic that the export describes")
	}

	at := logs[p.Partition]
	l := p.record.Work()
	if at.err != nil {
		return at.err
	}
	open := l.Open()
	if open == nil {
		if at.end > 0 {
			return errors.New("the export is older than its first batch")
		}
		return nil
	}
	then := max(x.Ends[p.record.Key()], open.PStart)
	from := open.PStart
	if !x.Remembered {
		from = then
	}
	if at.end < then {
		return errors.New("the brokers have lost records since the export")
	}
	unseen := at.start > then
	err := at.each(ctx, max(from, at.start), at.end, readBytes, func(b protocol.Batch) error {
		switch h := logread.Header(b); {
		case h.Flags&epoch.FlagHidden != 0, !h.Stamped && !h.Control && open.Kind == epoch.Mirrored:
			return fmt.Errorf("it was failed over, rewritten or written to directly after the export, at the brokers' offset %d", h.P)
		case !h.Stamped:
		case later(h.Gen, l.LastGen):
			return fmt.Errorf("its mirroring was restarted or cut after the export, at the brokers' offset %d", h.P)
		case open.Kind == epoch.Mirrored && h.Gen == open.Gen:
			unseen = false
			if h.Epoch > l.Chain.Newest() { // the generation has lasted through whatever is gone
				*l = *l.WithEpoch(h.Epoch, h.V).Raised(h.Epoch, at.Epoch, epoch.FenceHeadroom)
			}
		}
		return nil
	})
	if err == nil && unseen && !trust {
		return errors.New("retention has removed batches that were written after the export: add --trust if it has had no failover or failback since")
	}
	if r := p.record; r.Shadow != nil {
		r.Log.Bump = l.Bump
		r.Log.MaxEpoch = l.MaxEpoch
	}
	return err
}
