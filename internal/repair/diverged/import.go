package diverged

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// Import is one run of `lockstep diverged import`. It reads an export of diverged records, and appends them as new records to their
// partitions, which must be STOPPED.
type Import struct {
	File io.ReadSeeker
	// Selected reports whether the operator has selected a line's topic and partition. Chosen reports whether the line's record passes the
	// operator's other filters.
	Selected, Chosen func(*Line) bool
	Destination      []kgo.Opt
	View             *ledger.View // the in-memory copy of the destination's ledger, which must be running
	// Source returns the client options and the ledger of a mirror's source, or nil if the source must not be queried. While the clients
	// used the source, an earlier import may have written a record there, or its producer may have sent it again. The mirror has then
	// copied the record to this cluster, so importing it would add a duplicate.
	Source func(ctx context.Context, mirror string) (*Source, error)
	// PairedMirror is the mirror's name if the installation has two sites. Otherwise it is empty.
	PairedMirror string
	// AllowCompacted allows writes to compacted topics, where an old value may replace a newer value. Without it, the records of compacted
	// topics are skipped.
	AllowCompacted   bool
	SkipTransactions bool
	DryRun           bool
	// Wait delays the import while producers may still send some of the records again by themselves, which would duplicate them. A dry run
	// doesn't wait.
	Wait writeback.Wait

	cl          *kgo.Client
	sources     map[string]*Source // by mirror
	splits      writeback.SplitTxns
	retries     map[partkey.Key]*writeback.Retries
	awaited     map[partkey.Key]*ledger.PartitionState // the partitions in which producers' retries may still arrive
	destination *recordLookup
	rules       importRules
}

// Source holds the client options and the ledger of a mirror's source cluster. `lockstep diverged import` uses them to avoid duplicates. It
// skips a record if an earlier command has already written the record to that cluster, or if the record's producer has sent it there again.
type Source struct {
	Client []kgo.Opt
	Ledger *ledger.View // nil if the source has no ledger

	written *writeback.Written
}

// Imported is the result of `lockstep diverged import`. It counts how many of the file's records were written, and how many were skipped
// for each reason.
type Imported struct {
	Records int64 `json:"records"` // written by this run; in a dry run, the records that would be written
	// WrittenBefore counts the records that an earlier command has handled on the destination. That command has either written the record,
	// or has found that its producer had sent it again. The command may be an import, or `lockstep late append`, which appends the former
	// source's diverged records.
	WrittenBefore int64 `json:"written_before"`
	// OnSource is like WrittenBefore, for commands that were run against the source at a time when the clients used that cluster.
	OnSource  int64 `json:"written_on_source"`
	SentAgain int64 `json:"sent_again"` // sent again by their producers
	// Shown counts the records that clients of this cluster can read at the exported offset. These records have never diverged.
	Shown     int64 `json:"shown"`
	NotChosen int64 `json:"not_chosen"`
	Split     int64 `json:"split"` // skipped because only a part of their transaction was chosen
	// Compacted counts the records that were skipped because their topic is compacted, so they could overwrite newer values.
	// CompactedTopics lists these topics. BesideCompacted counts the records of other topics that were skipped because they may share a
	// transaction with those records.
	Compacted       int64    `json:"compacted,omitempty"`
	CompactedTopics []string `json:"compacted_topics,omitempty"`
	BesideCompacted int64    `json:"beside_compacted,omitempty"`
	// Transactional counts the records of transactions. With SkipTransactions, they were skipped. Otherwise they are also counted in
	// Records.
	Transactional int64 `json:"transactional,omitempty"`
}

// importAction is what `lockstep diverged import` does with one exported record. It skips the record, or writes it. Or, if the record's
// producer has already sent it again, it only stores in the ledger that the record is done.
type importAction uint8

const (
	skip importAction = iota
	markWritten
	write
)

// Run imports the file. It checks the whole file before it writes the first record, and a dry run ends after these checks. After an error,
// Records counts the records that are known to be committed.
func (im *Import) Run(ctx context.Context) (_ Imported, err error) {
	im.cl, err = kgo.NewClient(im.Destination...)
	if err != nil {
		return Imported{}, err
	}
	defer im.cl.Close()
	im.destination = newRecordLookup(im.cl)
	if err := im.readConfigs(ctx); err != nil {
		return Imported{}, err
	}
	if err := im.analyse(ctx); err != nil {
		return Imported{}, err
	}
	var topics kadm.TopicsSet
	var units writeback.AtomicUnits
	plan := writeback.NewWritten(im.View)
	states := map[*ledger.PartitionState]bool{}
	unmirrored := map[string]bool{}
	n, err := im.each(ctx, plan, func(state *ledger.PartitionState, r writeback.Record, f importAction) error {
		if f == write {
			if err := im.rules.checkWritable(r); err != nil {
				return err
			}
			if state.State == "" { // the ledger has no entry for the partition; see placeholderState
				unmirrored[r.Topic] = true
			} else {
				states[state] = true
			}
			topics.Add(r.Topic)
			units.Add(r)
		}
		if f == skip {
			return nil
		}
		return plan.Add(r.Record)
	})
	if err == nil {
		err = writeback.Writable(im.View, states, unmirrored)
	}
	switch {
	case err != nil:
		return Imported{}, err
	case im.DryRun || n.Records+n.SentAgain == 0:
		return n, nil
	}
	err = im.awaitRetries(ctx)
	if err != nil {
		return Imported{}, err
	}
	return im.write(ctx, topics, &units)
}

func (im *Import) awaitRetries(ctx context.Context) error {
	for k, state := range im.awaited {
		x := im.retries[k]
		err := im.Wait.For(ctx, x, writeback.MovedAt(im.View, state), func() error { return im.searchDestination(ctx, x, state) })
		if err != nil {
			return fmt.Errorf("%s: wait for records that are sent again: %w", k, err)
		}
	}
	return nil
}

func (im *Import) write(ctx context.Context, topics kadm.TopicsSet, units *writeback.AtomicUnits) (Imported, error) {
	w, err := writeback.New(ctx, im.Destination, im.View, topics.Topics(), im.AllowCompacted, units)
	if err != nil {
		return Imported{}, err
	}
	defer w.Close()
	var done int64
	commit := func() error {
		pending := w.Pending()
		err := w.Commit(ctx)
		if err == nil {
			done += pending
		}
		return err
	}
	n, err := im.each(ctx, w.Written, func(state *ledger.PartitionState, r writeback.Record, f importAction) error {
		switch _, checked := topics[r.Topic]; {
		case f == skip:
			w.Skip(r)
			return nil
		case f == markWritten:
			return w.MarkWritten(r)
		case !checked:
			return fmt.Errorf("the file has changed during the import, and now has topic %s too", r.Topic)
		}
		if state.State == "" { // the ledger has no entry for the partition; see placeholderState
			state = nil
		}
		if due, err := w.Add(ctx, state, r); !due {
			return err
		}
		return commit()
	})
	if err == nil {
		err = commit()
	}
	n.Records = done
	return n, err
}

// lines calls f for every line of the file.
func (im *Import) lines(ctx context.Context, f func(*Line) error) error {
	if _, err := im.File.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("the export must be a file, because it is read several times: %w", err)
	}
	return eachLine(im.File, func(l *Line) error {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		return f(l)
	})
}

// analyse makes a first pass over the export file. It finds the transactions of which the operator's filters select only some records. It
// then searches the clusters for exported records that their producers have sent again.
func (im *Import) analyse(ctx context.Context) error {
	im.sources = map[string]*Source{}
	im.splits = writeback.SplitTxns{}
	im.retries = map[partkey.Key]*writeback.Retries{}
	written := writeback.NewWritten(im.View)
	states := map[partkey.Key]*ledger.PartitionState{}
	im.awaited = map[partkey.Key]*ledger.PartitionState{}
	err := im.lines(ctx, func(l *Line) error {
		if !im.Selected(l) {
			return nil
		}
		r := l.record()
		chosen := im.Chosen(l)
		state, err := im.stateIfUnwritten(ctx, written, r, chosen, &Imported{})
		if state == nil {
			return err
		}
		im.splits.Add(r, chosen)
		if chosen {
			k := partkey.Of(l.Topic, l.Partition)
			if states[k] == nil {
				states[k] = state
				im.retries[k] = &writeback.Retries{}
			}
			im.retries[k].Want(r)
			if l.Origin != Direct {
				// Wait for retries only from producers that have moved to this cluster. A producer that bypasses Lockstep doesn't move.
				im.awaited[k] = states[k]
			}
			im.rules.add(r)
		}
		return nil
	})
	if err != nil {
		return err
	}
	im.splits.End()
	for k, state := range states {
		if err := im.search(ctx, im.retries[k], state); err != nil {
			return fmt.Errorf("%s: look for records that were sent again: %w", k, err)
		}
	}
	return nil
}

func (im *Import) searchDestination(ctx context.Context, x *writeback.Retries, state *ledger.PartitionState) error {
	return x.Search(ctx, writeback.LogOf(im.cl, state.Topic, state.Partition), &state.Log)
}

func (im *Import) search(ctx context.Context, x *writeback.Retries, state *ledger.PartitionState) error {
	err := im.searchDestination(ctx, x, state)
	if err != nil {
		return err
	}
	source := im.sources[state.Mirror]
	if source == nil {
		return nil
	}
	cl, err := kgo.NewClient(source.Client...)
	if err != nil {
		return err
	}
	defer cl.Close()
	if err := x.SearchSource(ctx, writeback.LogOf(cl, state.Topic, state.Partition), &state.Log); err != nil {
		return fmt.Errorf("the mirror's source: %w\nTo import without asking it, add --without-source", err)
	}
	return nil
}

// each calls f for each exported record that passes the operator's filters. It tells f whether to write the record, only mark it as
// written, or skip it. state is the partition's state in the ledger, and may be nil for a skipped record.
func (im *Import) each(
	ctx context.Context,
	written *writeback.Written,
	f func(state *ledger.PartitionState, _ writeback.Record, _ importAction) error,
) (n Imported, _ error) {
	err := im.lines(ctx, func(l *Line) error {
		if !im.Selected(l) || !im.Chosen(l) {
			n.NotChosen++
			return nil
		}
		r := l.record()
		is := skip
		state, err := im.stateIfUnwritten(ctx, written, r, true, &n)
		if state != nil {
			is, err = im.decide(ctx, state, r, &n)
		}
		if err != nil {
			return err
		}
		return f(state, r, is)
	})
	return n, err
}

// stateIfUnwritten returns the ledger state of a record's partition. It returns nil if an earlier command has already written the record,
// to this cluster or to the source. It fails if the partition is not writable.
//
// If the operator's filters exclude the record, chosen is false. stateIfUnwritten then neither queries the source nor requires a writable
// partition.
func (im *Import) stateIfUnwritten(
	ctx context.Context,
	written *writeback.Written,
	r writeback.Record,
	chosen bool,
	n *Imported,
) (*ledger.PartitionState, error) {
	if has, err := written.Has(r.Record); has || err != nil {
		n.WrittenBefore++
		return nil, err
	}
	state, err := im.writableState(r)
	if im.PairedMirror != "" && im.View.Partition(r.Topic, r.Partition) == nil {
		state, err = im.placeholderState(ctx, r, err)
	}
	switch {
	case !chosen:
		return state, nil
	case err != nil:
		return nil, err
	}
	if has, err := im.writtenOnSource(ctx, state.Mirror, r); has || err != nil {
		n.OnSource++
		return nil, err
	}
	return state, nil
}

// decide returns the action for a record that has not been written back yet, and counts the record in n.
func (im *Import) decide(ctx context.Context, state *ledger.PartitionState, r writeback.Record, n *Imported) (importAction, error) {
	k := partkey.Of(r.Topic, r.Partition)
	shown, err := im.isVisible(ctx, state, recordIdentity{r.Offset, r.LeaderEpoch, r.Content()})
	if shown || err != nil {
		n.Shown++
		return skip, err
	}
	for _, again := range im.retries[k].Find(r) {
		// The record's producer has sent the record again. If that retry went to the source, skip the record only if the mirror has copied
		// the retry to this cluster.
		is, err := !again.OnSource, error(nil)
		if !is {
			is, err = im.isVisible(ctx, state, recordIdentity{again.Offset, again.Epoch, again.Content})
		}
		if is || err != nil {
			n.SentAgain++
			return markWritten, err
		}
	}
	_, transactional := txnProducerOf(r)
	switch {
	case transactional && im.SkipTransactions:
		n.Transactional++
	case im.rules.mayOverwrite(r):
		if i, listed := slices.BinarySearch(n.CompactedTopics, r.Topic); !listed {
			n.CompactedTopics = slices.Insert(n.CompactedTopics, i, r.Topic)
		}
		n.Compacted++
	case im.rules.wouldSplitTxn(r):
		n.BesideCompacted++
	case im.splits.Has(r):
		n.Split++
	default:
		n.Records++
		if transactional {
			n.Transactional++
		}
		return write, nil
	}
	return skip, nil
}

// isVisible reports whether clients of this cluster can read an exported record at the offset that the export gives. That can happen
// because an earlier release may have exported a visible record as diverged by mistake. That release may even have labelled the record as
// written directly at the brokers, and left out its leader epoch.
func (im *Import) isVisible(ctx context.Context, state *ledger.PartitionState, id recordIdentity) (bool, error) {
	if id.epoch >= 0 && state.Log.Chain.At(id.v) > id.epoch { // on this cluster, the offset belongs to a later leader epoch
		return false, nil
	}
	virtual := &state.Log
	if virtual.Open() == nil { // the partition was never mirrored, so clients see the brokers' offsets; see placeholderState
		virtual = nil
	}
	k := partkey.Of(state.Topic, state.Partition)
	shown, err := im.destination.isVisible(ctx, k, virtual, id)
	if err != nil {
		return false, fmt.Errorf("%s: %w", k, err)
	}
	return shown, nil
}

// writableState returns the ledger state of a record's partition. It fails unless clients may write to the partition.
func (im *Import) writableState(r writeback.Record) (*ledger.PartitionState, error) {
	p := im.View.Partition(r.Topic, r.Partition)
	switch {
	case p == nil:
		return nil, fmt.Errorf("partition %d of %q was never mirrored to this cluster: choose other records with --topic and --partition",
			r.Partition, r.Topic)
	case p.Err != nil:
		return nil, p.Err
	case deletenote.IsHidden(im.View, r.Topic):
		return nil, errDeleted(r.Topic)
	case !p.Record.State.Writable():
		return nil, fmt.Errorf("%s is %s, and takes no writes: "+
			"import with the configuration of the side where clients write, or move them here first",
			partkey.Of(r.Topic, r.Partition), p.Record.State)
	}
	return p.Record, nil
}

func errDeleted(topic string) error {
	return fmt.Errorf("topic %s has been deleted: create it again with at least as many partitions as it had, and repeat this command", topic)
}

// placeholderState handles a record whose partition is missing from this cluster's ledger. That happens if the clients were switched back
// to this cluster before it had mirrored the partition. If the other site's ledger has the partition, placeholderState returns an empty
// state, so that the import can go on. Otherwise it returns notFound, because the partition may be unrelated to the exported records.
func (im *Import) placeholderState(ctx context.Context, r writeback.Record, notFound error) (*ledger.PartitionState, error) {
	s, err := im.source(ctx, im.PairedMirror)
	if s == nil || s.Ledger == nil || s.Ledger.Partition(r.Topic, r.Partition) == nil {
		return nil, cmp.Or(err, notFound)
	}
	if deletenote.IsHidden(s.Ledger, r.Topic) {
		return nil, errDeleted(r.Topic)
	}
	return &ledger.PartitionState{Mirror: im.PairedMirror, Topic: r.Topic, Partition: r.Partition}, nil
}

// source returns the access to a mirror's source, or nil if the source must not be queried.
func (im *Import) source(ctx context.Context, mirror string) (_ *Source, err error) {
	s, asked := im.sources[mirror]
	if !asked {
		s, err = im.Source(ctx, mirror)
		if err != nil {
			return nil, err
		}
		if s != nil && s.Ledger != nil {
			s.written = writeback.NewWritten(s.Ledger)
		}
		im.sources[mirror] = s
	}
	return s, nil
}

func (im *Import) writtenOnSource(ctx context.Context, mirror string, r writeback.Record) (bool, error) {
	s, err := im.source(ctx, mirror)
	if s == nil || s.written == nil {
		return false, err
	}
	return s.written.Has(r.Record)
}
