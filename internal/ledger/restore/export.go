package restore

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

// Path is the admin API's route for exporting a lost ledger. An instance that had read the ledger still has the entries in memory, and
// serves them at this route.
const Path = "/v1/ledger"

// exportFormat is the only format of an Export so far.
const exportFormat = 1

// Export is a backup of all entries of one cluster's ledger, from which a lost ledger can be restored.
type Export struct {
	Format  int       `json:"format"`
	Cluster string    `json:"cluster"`
	At      time.Time `json:"at"`
	// Remembered reports that the entries come from an instance's memory. The entries are then a little older than Ends.
	Remembered bool `json:"remembered,omitempty"`
	// Ends holds the broker's end offset of each mirrored partition at the time of the export. The keys are those of the partitions' ledger
	// entries. An import reads the batches above this offset, to check that the exported state is still valid.
	Ends    map[string]int64 `json:"ends"`
	Entries []ledger.Entry   `json:"entries"`
}

// NewExport creates an export. It reads the end offsets of the destination's partitions first, and only then calls read to get the ledger's
// entries.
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

// Covers reports whether x may replace an earlier export. For that, x must have been read from the same cluster's brokers, and must contain
// the state of every partition that the earlier export contains.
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

// importedPartition is a partition whose state is in a backup of the ledger but is missing from the ledger itself. It holds the entries to
// restore, and the outcome of the import.
type importedPartition struct {
	Outcome
	// state is the partition's state as the export contains it.
	state   *ledger.PartitionState
	related []ledger.Entry // the partition's checkpoint and command entries
}

// Import restores from an export the partitions that have no readable state in the ledger. A partition is restored only if its log shows
// that the exported state is still valid. Import also adds the other entries that are missing from the ledger, and never overwrites a
// readable entry.
//
// With trust, Import accepts a partition even if retention has removed batches that were written after the export.
func (s Destination) Import(ctx context.Context, x *Export, trust bool) ([]Outcome, error) {
	md, err := describeTopics(ctx, s.Client)
	switch {
	case err != nil:
		return nil, err
	case x.Format != exportFormat:
		return nil, fmt.Errorf("the file is no export of a ledger that this release can read: its format is %d, not %d",
			x.Format, exportFormat)
	case x.Cluster != md.Cluster:
		return nil, fmt.Errorf("the file holds the ledger of cluster %q, and the destination is cluster %q", x.Cluster, md.Cluster)
	}
	parts, others, switches, err := s.missingEntries(x)
	if err != nil {
		return nil, err
	}
	failovers, err := ReadFailovers(ctx, s.Client)
	if err != nil {
		return nil, err
	}
	logs := logsOf(ctx, md)
	if err := inParallel(ctx, parts, func(ctx context.Context, _ int, p *importedPartition) error {
		if err := cmp.Or(p.verify(ctx, x, logs[p.Topic], trust), failovers.checkCurrent(p.state)); err != nil {
			p.Problem = err.Error()
		}
		return ctx.Err()
	}); err != nil {
		return nil, err
	}
	outcomes := []Outcome{}
	var states []ledger.Entry
	for _, p := range parts {
		if p.Problem == "" {
			e, err := ledger.EntryOf(p.state)
			if err != nil {
				return nil, err
			}
			p.State = p.state.State
			others = append(others, p.related...)
			states = append(states, e)
		} else if s.View.Partition(p.Topic, p.Partition).Lost() != nil {
			// This partition could not be restored, so nothing confirms that the export is up to date for its mirror. The clients may have
			// been switched since the export. So the exported state of the mirror's switch is not restored.
			delete(switches, p.state.Mirror)
		}
		outcomes = append(outcomes, p.Outcome)
	}
	if len(states) == 0 {
		// No partition was restored, so the ledger may be intact. The export's other entries are not written, because they may have been
		// deleted from the ledger on purpose.
		return outcomes, nil
	}
	for _, e := range switches {
		others = append(others, e)
	}
	// Clients can use a partition as soon as its state is in the ledger. So the other entries, which may forbid that use, are written
	// first.
	if err := s.Writer.PutEntries(ctx, others...); err != nil {
		return nil, err
	}
	return outcomes, s.Writer.PutEntries(ctx, states...)
}

// missingEntries returns the entries of an export that are missing from the ledger, in three groups: partitions, states of switches (by
// mirror), and all others.
func (s Destination) missingEntries(x *Export) (parts []*importedPartition, others []ledger.Entry, switches map[string]ledger.Entry, err error) {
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
				parts = append(parts, &importedPartition{Outcome: Outcome{Topic: c.Topic, Partition: c.Partition}, state: c})
			}
		case *ledger.Checkpoint, *ledger.Command:
			k, _ := ledger.ParseKey([]byte(e.Key))
			key := ledger.PartitionKey(k.Topic, k.Partition)
			own[key] = append(own[key], e)
		case *ledger.Note:
			switch topic := c.Topic(); {
			case c.OfSwitch() && !s.View.ClientLocation(c.ID).Known:
				switches[c.ID] = e
			case c.OfSwitch(), c.Scope() == ledger.PerLedger, s.View.HasTopic(topic) && !s.View.Lost(topic):
				// The entry is not restored, because the current ledger takes precedence over the export.
			default:
				others = append(others, e)
			}
		default:
			others = append(others, e)
		}
	}
	for _, p := range parts {
		p.related = own[p.state.Key()]
	}
	return parts, others, switches, nil
}

// verify reads the batches that were written after the export, and fails unless the exported partition state is valid for these batches
// too. It adds the source's later leader epochs to the state.
func (p *importedPartition) verify(ctx context.Context, x *Export, logs []*brokerLog, trust bool) error {
	// logs holds the brokers' logs of the topic, by partition. A different topic id means that the topic was created again under the same
	// name, so the exported state describes another log.
	gone := int(p.Partition) >= len(logs)
	if gone || (!p.state.TopicID.IsZero() && p.state.TopicID != logs[p.Partition].TopicID) {
		return errors.New("the brokers no longer have the topic that the export describes")
	}

	at := logs[p.Partition]
	l := p.state.Work()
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
	then := max(x.Ends[p.state.Key()], open.PStart)
	from := open.PStart
	if !x.Remembered {
		from = then
	}
	if at.end < then {
		return errors.New("the brokers have lost records since the export")
	}
	unseen := at.start > then
	err := at.eachBatch(ctx, max(from, at.start), at.end, readBytes, func(b protocol.Batch) error {
		switch h := logread.Header(b); {
		case h.Flags&epoch.FlagHidden != 0, !h.Stamped && !h.Control && open.Kind == epoch.Mirrored:
			return fmt.Errorf("it was failed over, rewritten or written to directly after the export, at the brokers' offset %d", h.P)
		case !h.Stamped:
		case isLaterGeneration(h.Gen, l.LastGen):
			return fmt.Errorf("its mirroring was restarted or its log truncated after the export, at the brokers' offset %d", h.P)
		case open.Kind == epoch.Mirrored && h.Gen == open.Gen:
			unseen = false
			if h.Epoch > l.Chain.Newest() {
				// The batch's header has a generation number, which every failover and failback changes. The export has the same number. So
				// neither has happened since the export, even if retention has removed the batches in between. The source has only moved to
				// a newer leader epoch, which is added to the log's epoch history.
				*l = *l.WithEpoch(h.Epoch, h.V).Raised(h.Epoch, at.Epoch, epoch.FenceHeadroom)
			}
		}
		return nil
	})
	if err == nil && unseen && !trust {
		return errors.New("retention has removed batches that were written after the export: add --trust if it has had no failover or failback since")
	}
	if r := p.state; r.Shadow != nil {
		r.Log.Bump = l.Bump
		r.Log.MaxEpoch = l.MaxEpoch
	}
	return err
}
