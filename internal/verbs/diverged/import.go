package diverged

import (
	"context"
	"fmt"
	"io"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/verbs/writeback"
)

// Import writes the records of an export to their STOPPED partitions, as new records.
type Import struct {
	File        io.ReadSeeker
	Chosen      func(*Line) bool
	Destination []kgo.Opt
	View        *ledger.View // the destination's ledger; must be running
	// SourceLedger returns the ledger of a mirror's source, or nil if there is none. A record that was written back on
	// that side has come here with the mirror.
	SourceLedger func(ctx context.Context, mirror string) (*ledger.View, error)
	Compacted    bool // allows compacted topics
	DryRun       bool

	sources map[string]*writeback.Written // by mirror
}

// Imported counts an export's records by what became of them.
type Imported struct {
	Records   int64 `json:"records"`           // written by this run, or to be written after a dry run
	Before    int64 `json:"written_before"`    // here, by an import or an append of late records
	OnSource  int64 `json:"written_on_source"` // the same, on the other side
	NotChosen int64 `json:"not_chosen"`
}

// Run checks the whole file before it writes the first record. After an error, Records counts those that are known to be
// committed.
func (im *Import) Run(ctx context.Context) (Imported, error) {
	im.sources = map[string]*writeback.Written{}
	var topics kadm.TopicsSet
	plan := writeback.NewWritten(im.View)
	n, err := im.each(ctx, plan, func(_ *ledger.Record, r *kgo.Record) error {
		topics.Add(r.Topic)
		return plan.Add(r)
	})
	switch {
	case err != nil:
		return Imported{}, err
	case im.DryRun || n.Records == 0:
		return n, nil
	}
	w, err := writeback.New(ctx, im.Destination, im.View, topics.Topics(), im.Compacted)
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
	n, err = im.each(ctx, w.Written, func(stop *ledger.Record, r *kgo.Record) error {
		if _, checked := topics[r.Topic]; !checked {
			return fmt.Errorf("the file has changed during the import, and now has topic %s too", r.Topic)
		}
		if full, err := w.Add(stop, r); !full {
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

// each calls f for the chosen records that neither side has written back.
func (im *Import) each(ctx context.Context, here *writeback.Written, f func(*ledger.Record, *kgo.Record) error) (n Imported, err error) {
	if _, err := im.File.Seek(0, io.SeekStart); err != nil {
		return n, fmt.Errorf("the export must be a file, because it is read twice: %w", err)
	}
	err = eachLine(im.File, func(l *Line) error {
		if !im.Chosen(l) || ctx.Err() != nil {
			n.NotChosen++
			return context.Cause(ctx)
		}
		r := l.record()
		if has, err := here.Has(r); has || err != nil {
			n.Before++
			return err
		}
		stop, err := im.stopped(l)
		if err != nil {
			return err
		}
		if has, err := im.onSource(ctx, stop.Mirror, r); has || err != nil {
			n.OnSource++
			return err
		}
		n.Records++
		return f(stop, r)
	})
	return n, err
}

// stopped returns the ledger record of a line's partition, if clients may write to it.
func (im *Import) stopped(l *Line) (*ledger.Record, error) {
	p := im.View.Partition(l.Topic, l.Partition)
	switch {
	case p == nil:
		return nil, fmt.Errorf("partition %d of %q was never mirrored to this cluster: choose other records with --topic and --partition", l.Partition, l.Topic)
	case p.Err != nil:
		return nil, p.Err
	case !p.Record.State.Writable():
		return nil, fmt.Errorf("%s is %s, and takes no writes: import with the configuration of the side where clients write, or wait until they have moved here", partkey.Of(l.Topic, l.Partition), p.Record.State)
	}
	return p.Record, nil
}

func (im *Import) onSource(ctx context.Context, mirror string, r *kgo.Record) (bool, error) {
	written, asked := im.sources[mirror]
	if !asked {
		v, err := im.SourceLedger(ctx, mirror)
		if err != nil {
			return false, err
		}
		if v != nil {
			written = writeback.NewWritten(v)
		}
		im.sources[mirror] = written
	}
	if written == nil {
		return false, nil
	}
	return written.Has(r)
}
