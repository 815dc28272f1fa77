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
)

// Import writes the records of an export to their STOPPED partitions, as new records.
type Import struct {
	File io.ReadSeeker
	// Selected reports whether a line's partition is meant, and Chosen whether its record is.
	Selected, Chosen func(*Line) bool
	Destination      []kgo.Opt
	View             *ledger.View // the destination's ledger; must be running
	// Source returns what is needed to ask a mirror's source, or nil if it is not to be asked. A record that was written
	// back or sent again on that side has come here with the mirror.
	Source func(ctx context.Context, mirror string) (*Source, error)
	// Paired names the mirror of an installation at two sites, and is empty for any other.
	Paired string
	// Compacted lets old values replace newer ones in compacted topics. Without it, their records are skipped.
	Compacted        bool
	SkipTransactions bool
	DryRun           bool
	Wait             writeback.Wait // for retries; a dry run doesn't wait

	cl      *kgo.Client
	sources map[string]*Source // by mirror
	splits  writeback.Splits
	retries map[partkey.Key]*writeback.Retries
	awaited map[partkey.Key]*ledger.PartitionState // the partitions in which retries may still arrive
	here    *lookup
	risks   risks
}

// Source is a mirror's source.
type Source struct {
	Client []kgo.Opt
	Ledger *ledger.View // nil if it has none

	written *writeback.Written
}

// Imported counts an export's records by what became of them.
type Imported struct {
	Records   int64 `json:"records"`           // written by this run, or to be written after a dry run
	Before    int64 `json:"written_before"`    // settled here, by an import or an append of late records
	OnSource  int64 `json:"written_on_source"` // the same, on the other side
	SentAgain int64 `json:"sent_again"`        // by their producers
	Shown     int64 `json:"shown"`             // at their own offsets, so they had never diverged
	NotChosen int64 `json:"not_chosen"`
	Split     int64 `json:"split"` // chosen, but not with the rest of their transactions
	// Compacted were skipped in the CompactedTopics, and BesideCompacted in other topics, because transactions tie them to those.
	Compacted       int64    `json:"compacted,omitempty"`
	CompactedTopics []string `json:"compacted_topics,omitempty"`
	BesideCompacted int64    `json:"beside_compacted,omitempty"`
	// Transactional are the records of transactions. With SkipTransactions they were skipped, and otherwise they are among Records.
	Transactional int64 `json:"transactional,omitempty"`
}

// fate is what becomes of a chosen record.
type fate uint8

const (
	skip fate = iota
	settle
	write
)

// Run checks the whole file before it writes the first record, and a dry run ends after the same checks. After an error,
// Records counts those that are known to be committed.
func (im *Import) Run(ctx context.Context) (_ Imported, err error) {
	im.cl, err = kgo.NewClient(im.Destination...)
	if err != nil {
		return Imported{}, err
	}
	defer im.cl.Close()
	im.here = newLookup(im.cl)
	if err := im.readConfigs(ctx); err != nil {
		return Imported{}, err
	}
	if err := im.survey(ctx); err != nil {
		return Imported{}, err
	}
	var topics kadm.TopicsSet
	var units writeback.Units
	plan := writeback.NewWritten(im.View)
	stops := map[*ledger.PartitionState]bool{}
	plain := map[string]bool{}
	n, err := im.each(ctx, plan, func(stop *ledger.PartitionState, r writeback.Record, f fate) error {
		if f == write {
			if err := im.risks.refuses(r); err != nil {
				return err
			}
			if stop.State == "" { // see original
				plain[r.Topic] = true
			} else {
				stops[stop] = true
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
		err = writeback.Writable(im.View, stops, plain)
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
	for k, stop := range im.awaited {
		x := im.retries[k]
		err := im.Wait.For(ctx, x, writeback.Moved(im.View, stop), func() error { return im.searchHere(ctx, x, stop) })
		if err != nil {
			return fmt.Errorf("%s: wait for records that are sent again: %w", k, err)
		}
	}
	return nil
}

func (im *Import) write(ctx context.Context, topics kadm.TopicsSet, units *writeback.Units) (Imported, error) {
	w, err := writeback.New(ctx, im.Destination, im.View, topics.Topics(), im.Compacted, units)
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
	n, err := im.each(ctx, w.Written, func(stop *ledger.PartitionState, r writeback.Record, f fate) error {
		switch _, checked := topics[r.Topic]; {
		case f == skip:
			w.Pass(r)
			return nil
		case f == settle:
			return w.Settle(r)
		case !checked:
			return fmt.Errorf("the file has changed during the import, and now has topic %s too", r.Topic)
		}
		if stop.State == "" { // see original
			stop = nil
		}
		if due, err := w.Add(ctx, stop, r); !due {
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

// survey finds the transactions that the choice splits, and the records that were sent again.
func (im *Import) survey(ctx context.Context) error {
	im.sources = map[string]*Source{}
	im.splits = writeback.Splits{}
	im.retries = map[partkey.Key]*writeback.Retries{}
	here := writeback.NewWritten(im.View)
	stops := map[partkey.Key]*ledger.PartitionState{}
	im.awaited = map[partkey.Key]*ledger.PartitionState{}
	err := im.lines(ctx, func(l *Line) error {
		if !im.Selected(l) {
			return nil
		}
		r := l.record()
		chosen := im.Chosen(l)
		stop, err := im.unwritten(ctx, here, r, chosen, &Imported{})
		if stop == nil {
			return err
		}
		im.splits.Add(r, chosen)
		if chosen {
			k := partkey.Of(l.Topic, l.Partition)
			if stops[k] == nil {
				stops[k] = stop
				im.retries[k] = &writeback.Retries{}
			}
			im.retries[k].Want(r)
			if l.Origin != Direct { // a producer at the brokers doesn't move to another cluster
				im.awaited[k] = stops[k]
			}
			im.risks.add(r)
		}
		return nil
	})
	if err != nil {
		return err
	}
	im.splits.End()
	for k, stop := range stops {
		if err := im.search(ctx, im.retries[k], stop); err != nil {
			return fmt.Errorf("%s: look for records that were sent again: %w", k, err)
		}
	}
	return nil
}

func (im *Import) searchHere(ctx context.Context, x *writeback.Retries, stop *ledger.PartitionState) error {
	return x.Search(ctx, writeback.LogOf(im.cl, stop.Topic, stop.Partition), &stop.Log)
}

func (im *Import) search(ctx context.Context, x *writeback.Retries, stop *ledger.PartitionState) error {
	err := im.searchHere(ctx, x, stop)
	if err != nil {
		return err
	}
	source := im.sources[stop.Mirror]
	if source == nil {
		return nil
	}
	cl, err := kgo.NewClient(source.Client...)
	if err != nil {
		return err
	}
	defer cl.Close()
	if err := x.SearchSource(ctx, writeback.LogOf(cl, stop.Topic, stop.Partition), &stop.Log); err != nil {
		return fmt.Errorf("the mirror's source: %w\nTo import without asking it, add --without-source", err)
	}
	return nil
}

// each calls f for the chosen records. stop is their partition, unless they are skipped.
func (im *Import) each(
	ctx context.Context,
	here *writeback.Written,
	f func(stop *ledger.PartitionState, _ writeback.Record, _ fate) error,
) (n Imported, _ error) {
	err := im.lines(ctx, func(l *Line) error {
		if !im.Selected(l) || !im.Chosen(l) {
			n.NotChosen++
			return nil
		}
		r := l.record()
		is := skip
		stop, err := im.unwritten(ctx, here, r, true, &n)
		if stop != nil {
			is, err = im.judge(ctx, stop, r, &n)
		}
		if err != nil {
			return err
		}
		return f(stop, r, is)
	})
	return n, err
}

// unwritten returns a record's partition, or nil if either side has written the record back. For a record that is not
// chosen, it doesn't fail over the partition's state or over the source.
func (im *Import) unwritten(
	ctx context.Context,
	here *writeback.Written,
	r writeback.Record,
	chosen bool,
	n *Imported,
) (*ledger.PartitionState, error) {
	if has, err := here.Has(r.Record); has || err != nil {
		n.Before++
		return nil, err
	}
	stop, err := im.stopped(r)
	if im.Paired != "" && im.View.Partition(r.Topic, r.Partition) == nil {
		stop, err = im.original(ctx, r, err)
	}
	switch {
	case !chosen:
		return stop, nil
	case err != nil:
		return nil, err
	}
	if has, err := im.onSource(ctx, stop.Mirror, r); has || err != nil {
		n.OnSource++
		return nil, err
	}
	return stop, nil
}

// judge decides about a record that was not written back yet, and counts it.
func (im *Import) judge(ctx context.Context, stop *ledger.PartitionState, r writeback.Record, n *Imported) (fate, error) {
	k := partkey.Of(r.Topic, r.Partition)
	shown, err := im.shows(ctx, stop, identity{r.Offset, r.LeaderEpoch, r.Content()})
	if shown || err != nil {
		n.Shown++
		return skip, err
	}
	for _, again := range im.retries[k].Find(r) {
		// The source's retry counts only if the mirror has brought it here.
		is, err := !again.OnSource, error(nil)
		if !is {
			is, err = im.shows(ctx, stop, identity{again.Offset, again.Epoch, again.Content})
		}
		if is || err != nil {
			n.SentAgain++
			return settle, err
		}
	}
	_, transactional := transactorOf(r)
	switch {
	case transactional && im.SkipTransactions:
		n.Transactional++
	case im.risks.replaces(r):
		if i, listed := slices.BinarySearch(n.CompactedTopics, r.Topic); !listed {
			n.CompactedTopics = slices.Insert(n.CompactedTopics, i, r.Topic)
		}
		n.Compacted++
	case im.risks.tears(r):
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

// shows reports whether clients find a record here at its own offset. An export of an earlier release may have taken such records for
// diverged ones, even with the origin direct and without their leader epoch.
func (im *Import) shows(ctx context.Context, stop *ledger.PartitionState, id identity) (bool, error) {
	if id.epoch >= 0 && stop.Log.Chain.At(id.v) > id.epoch { // a later leader has written that offset here
		return false, nil
	}
	virtual := &stop.Log
	if virtual.Open() == nil { // see original
		virtual = nil
	}
	k := partkey.Of(stop.Topic, stop.Partition)
	shown, err := im.here.shows(ctx, k, virtual, id)
	if err != nil {
		return false, fmt.Errorf("%s: %w", k, err)
	}
	return shown, nil
}

// stopped returns the ledger record of a record's partition, if clients may write to it.
func (im *Import) stopped(r writeback.Record) (*ledger.PartitionState, error) {
	p := im.View.Partition(r.Topic, r.Partition)
	switch {
	case p == nil:
		return nil, fmt.Errorf("partition %d of %q was never mirrored to this cluster: choose other records with --topic and --partition",
			r.Partition, r.Topic)
	case p.Err != nil:
		return nil, p.Err
	case !p.Record.State.Writable():
		return nil, fmt.Errorf("%s is %s, and takes no writes: "+
			"import with the configuration of the side where clients write, or move them here first",
			partkey.Of(r.Topic, r.Partition), p.Record.State)
	}
	return p.Record, nil
}

// original returns a record without a state and a log for a partition that the other site copies from here. Clients may have
// been sent back to it before it had followed them. Any other partition that the ledger lacks may be unrelated.
func (im *Import) original(ctx context.Context, r writeback.Record, otherwise error) (*ledger.PartitionState, error) {
	s, err := im.source(ctx, im.Paired)
	if s == nil || s.Ledger == nil || s.Ledger.Partition(r.Topic, r.Partition) == nil {
		return nil, cmp.Or(err, otherwise)
	}
	return &ledger.PartitionState{Mirror: im.Paired, Topic: r.Topic, Partition: r.Partition}, nil
}

// source returns nil if a mirror's source is not to be asked.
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

func (im *Import) onSource(ctx context.Context, mirror string, r writeback.Record) (bool, error) {
	s, err := im.source(ctx, mirror)
	if s == nil || s.written == nil {
		return false, err
	}
	return s.written.Has(r.Record)
}
