// Package writeback appends records from another history of a log to its STOPPED partition, each of them once. It serves
// `lockstep late append` and `lockstep diverged import`.
package writeback

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// TransactionalID is the same for every run, so that a second one fences the
// first. It has the ledger's prefix, for which Lockstep's user has the rights.
const TransactionalID = ledger.TransactionalIDPrefix + "late"

// patience is how long the destination may take to answer.
const patience = 30 * time.Second

// A transaction holds at most this much, so that it ends well within its timeout.
const (
	chunkBytes   = 2 << 20
	chunkRecords = 10_000
)

// Writer writes records to the destination. Each transaction holds some records and the ledger entries that name them.
// However a run ends, the next one can tell what is written. After an error the Writer must not be used again.
type Writer struct {
	// Written holds the records of earlier runs, and those added in this one.
	Written *Written

	cl       *kgo.Client
	closed   sync.Once
	patience time.Duration
	view     *ledger.View
	limits   map[string]int32 // max.message.bytes by topic

	// These fields describe the next transaction.
	chunk []*kgo.Record
	size  int
	stops map[*ledger.Record]bool
	plain map[string]bool // topics that were never mirrored
}

// ErrCompacted refuses a write in which old values would replace newer ones.
var ErrCompacted = errors.New("the topic is compacted, so an old record would replace what clients have written under its key since")

// ErrFenced ends a run whose transactional id was taken away.
var ErrFenced = errors.New("another append or import has taken over, or the destination was too slow")

// New fences earlier runs and waits until view, which must be running,
// shows all that they committed. What is left to write must be decided after it has returned.
func New(ctx context.Context, dest []kgo.Opt, view *ledger.View, topics []string, compacted bool) (_ *Writer, err error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	w := &Writer{view: view, patience: patience, limits: map[string]int32{}, Written: NewWritten(view), stops: map[*ledger.Record]bool{}, plain: map[string]bool{}}
	if err := w.readConfigs(ctx, dest, topics, compacted); err != nil {
		return nil, err
	}
	if w.cl, err = kgo.NewClient(append(slices.Clone(dest),
		kgo.TransactionalID(TransactionalID), kgo.TransactionTimeout(ledger.TransactionTimeout),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytesFn(w.batchLimit),
	)...); err != nil {
		return nil, err
	}
	if err := w.fence(ctx); err != nil {
		w.Close()
		return nil, fmt.Errorf("take over the transactional id %s on the destination: %w", TransactionalID, err)
	}
	return w, nil
}

func (w *Writer) readConfigs(ctx context.Context, dest []kgo.Opt, topics []string, compacted bool) error {
	adm, err := kadm.NewOptClient(dest...)
	if err != nil {
		return err
	}
	defer adm.Close()
	all, err := adm.DescribeTopicConfigs(ctx, topics...)
	if err != nil {
		return fmt.Errorf("read the configs of the destination's topics: %w", err)
	}
	for _, t := range all {
		if t.Err != nil {
			return fmt.Errorf("read the configs of topic %s on the destination: %w", t.Name, t.Err)
		}
		for _, c := range t.Configs {
			if c.Key == "cleanup.policy" && strings.Contains(c.MaybeValue(), "compact") && !compacted {
				return fmt.Errorf("%s: %w", t.Name, ErrCompacted)
			}
			if n, err := strconv.ParseInt(c.MaybeValue(), 10, 32); c.Key == "max.message.bytes" && err == nil {
				w.limits[t.Name] = int32(n)
			}
		}
	}
	return nil
}

// batchLimit keeps a topic's own limit within what the client library accepts.
func (w *Writer) batchLimit(topic string) int32 {
	if n, ok := w.limits[topic]; ok {
		return min(max(n, 512), 64<<20)
	}
	return 1_000_000
}

func (w *Writer) fence(ctx context.Context) error {
	if _, _, err := w.cl.ProducerID(ctx); err != nil {
		return err
	}
	ends, err := kadm.NewClient(w.cl).ListEndOffsets(ctx, w.view.Name())
	if err := errors.Join(err, ends.Error()); err != nil {
		return err
	}
	for n, end := range ends[w.view.Name()] {
		if err := w.view.WaitFor(ctx, n, end.Offset); err != nil {
			return err
		}
	}
	return nil
}

// Close closes the connections.
func (w *Writer) Close() { w.closed.Do(w.cl.Close) }

// Add puts a record into the next transaction, with its key, headers and timestamp. r has the offset and leader epoch
// of its origin, and stop is its partition here, or nil if the ledger doesn't know the topic.
// Add reports whether the transaction is full.
func (w *Writer) Add(stop *ledger.Record, r *kgo.Record) (full bool, _ error) {
	if err := w.Written.Add(r); err != nil {
		return false, err
	}
	w.chunk = append(w.chunk, &kgo.Record{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
	if stop != nil {
		w.stops[stop] = true
	} else {
		w.plain[r.Topic] = true
	}
	w.size += len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		w.size += len(h.Key) + len(h.Value)
	}
	return w.size >= chunkBytes || len(w.chunk) >= chunkRecords, nil
}

// Pending returns the number of records in the next transaction.
func (w *Writer) Pending() int64 { return int64(len(w.chunk)) }

// Commit writes the added records and the caller's notes in one transaction.
func (w *Writer) Commit(ctx context.Context, notes ...*ledger.Note) error {
	changed, err := w.Written.changes()
	if err != nil {
		return err
	}
	var entries []*kgo.Record
	for _, n := range append(changed, notes...) {
		e, err := entryOf(w.view.Name(), n)
		if err != nil {
			return err
		}
		entries = append(entries, e)
	}
	if len(entries) == 0 {
		return nil
	}
	if err = w.transact(ctx, entries); errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) {
		err = fmt.Errorf("%w: %w", ErrFenced, err)
	}
	w.chunk, w.size = nil, 0
	clear(w.stops)
	clear(w.plain)
	return err
}

func (w *Writer) transact(ctx context.Context, entries []*kgo.Record) error {
	// An interrupt lets the transaction finish: left open, it would hold readers up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.patience)
	defer cancel()
	// An idempotent producer ignores its context while a batch is unanswered, and would wait for a dead broker for ever.
	defer context.AfterFunc(ctx, w.Close)()
	if err := w.cl.BeginTransaction(); err != nil {
		return err
	}
	// The entries go last, because the ledger's readers wait while they are uncommitted.
	for _, records := range [][]*kgo.Record{w.chunk, entries} {
		err := w.writable()
		if err == nil {
			err = w.cl.ProduceSync(ctx, records...).FirstErr()
		}
		if ctx.Err() != nil {
			return fmt.Errorf("the destination has not taken the records within %v", w.patience)
		}
		if err != nil {
			_ = w.cl.EndTransaction(ctx, kgo.TryAbort) // otherwise its timeout aborts it
			return err
		}
	}
	return w.cl.EndTransaction(ctx, kgo.TryCommit)
}

// writable does the proxy's check, as these writes go to the brokers directly.
func (w *Writer) writable() error {
	if !w.view.Fresh() {
		return errors.New("the ledger can't be read to its end")
	}
	for topic := range w.plain {
		if w.view.Topic(topic) {
			return fmt.Errorf("topic %s is being mirrored now, and takes no writes", topic)
		}
	}
	for was := range w.stops {
		// Every start that cuts begins a new lineage.
		p := w.view.Partition(was.Topic, was.Partition)
		if p == nil || p.Err != nil || !p.Record.State.Writable() || p.Record.Lineage != was.Lineage || p.Command != nil && p.Command.Seq > p.Record.CommandSeq {
			return fmt.Errorf("%s is failing back, and takes no more writes", partkey.Of(was.Topic, was.Partition))
		}
		if w.view.Held(p) {
			return fmt.Errorf("%s takes no writes, because a switch is under way or has left the clients on the source: `lockstep status` shows where they are", partkey.Of(was.Topic, was.Partition))
		}
		if w.view.Detachment(was.Topic).Step == ledger.Levelling {
			return fmt.Errorf("topic %s takes no writes past the proxy while a detach levels it: run the command again afterwards", was.Topic)
		}
		if w.view.Detachment(was.Topic).Step == ledger.Rewriting {
			return fmt.Errorf("topic %s takes no writes while a detach rewrites it: run the command again afterwards", was.Topic)
		}
	}
	return nil
}

func entryOf(topic string, note *ledger.Note) (*kgo.Record, error) {
	key, err := ledger.ParseKey([]byte(note.Key()))
	if err != nil {
		return nil, err
	}
	value, err := note.Encode()
	return &kgo.Record{Topic: topic, Partition: key.LedgerPartition(), Key: []byte(note.Key()), Value: value}, err
}
