package writeback

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// TransactionalID is the same for every run, so that a second one fences the
// first. It has the ledger's prefix, for which Lockstep's user has the rights.
const TransactionalID = ledger.TransactionalIDPrefix + "late"

// patience is how long the destination may take to answer.
const patience = 30 * time.Second

// The Writer sends at most this much at a time. It also commits then, unless that would split a unit.
const (
	chunkBytes   = 2 << 20
	chunkRecords = 10_000
)

// The brokers abort a transaction at its timeout, however well it gets on. So the first chunk is small, and each further one has
// what the link has lately carried in chunkTime.
const (
	leastChunkBytes = 64 << 10
	chunkTime       = ledger.TransactionTimeout / 4
)

// A transaction that must hold more than shortBytes gets a second more for each bytesASecond. The others keep the
// ledger's timeout, because readers wait that long if a run is killed.
const (
	shortBytes   = 16 << 20
	bytesASecond = 2 << 20
	// longestTimeout is the brokers' default transaction.max.timeout.ms.
	longestTimeout = 15 * time.Minute
)

// Writer writes records to the destination. Each transaction holds some records and the ledger entries that name them.
// However a run ends, the next one can tell what is written. After an error the Writer must not be used again.
type Writer struct {
	// Written holds the records of earlier runs, and those added in this one.
	Written *Written

	cl       *kgo.Client
	closed   atomic.Bool
	patience time.Duration
	view     *ledger.View
	limits   map[string]int32 // max.message.bytes by topic
	passage  passage
	carries  int // bytes in chunkTime

	// These fields describe the next transaction.
	begun   bool
	pending int64
	chunk   []*kgo.Record // not sent yet
	size    int
	stops   map[*ledger.PartitionState]bool
	plain   map[string]bool // topics that were never mirrored
}

// ErrCompacted refuses a write in which old values would replace newer ones.
var ErrCompacted = errors.New("the topic is compacted, so an old record would replace what clients have written under its key since")

// ErrFenced ends a run whose transactional id was taken away.
var ErrFenced = errors.New("another append or import has taken over, or the destination was too slow for so large a transaction")

// New fences earlier runs and waits until view, which must be running,
// shows all that they committed. What is left to write must be decided after it has returned. units has seen the
// records that will be added or skipped.
func New(ctx context.Context, dest []kgo.Opt, view *ledger.View, topics []string, compacted bool, units *Units) (_ *Writer, err error) {
	ctx, cancel := transit.WithTimeout(ctx, patience)
	defer cancel()
	w := &Writer{
		view:     view,
		patience: patience,
		limits:   map[string]int32{},
		Written:  NewWritten(view),
		stops:    map[*ledger.PartitionState]bool{},
		plain:    map[string]bool{},
	}
	if err := w.readConfigs(ctx, dest, topics, compacted); err != nil {
		return nil, err
	}
	w.passage = newPassage(units)
	for timeout := timeoutFor(units.longest()); ; timeout = max(timeout/2, ledger.TransactionTimeout) {
		w.cl, err = kgo.NewClient(append(slices.Clone(dest),
			kgo.TransactionalID(TransactionalID), kgo.TransactionTimeout(timeout),
			kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytesFn(w.batchLimit),
		)...)
		if err != nil {
			return nil, err
		}
		err = w.fence(ctx)
		if err == nil {
			return w, nil
		}
		w.cl.Close()
		if !errors.Is(err, kerr.InvalidTransactionTimeout) || timeout == ledger.TransactionTimeout {
			return nil, fmt.Errorf("take over the transactional id %s on the destination: %w", TransactionalID, err)
		}
	}
}

func timeoutFor(size int64) time.Duration {
	return min(ledger.TransactionTimeout+time.Duration(max(size-shortBytes, 0)/bytesASecond)*time.Second, longestTimeout)
}

func (w *Writer) readConfigs(ctx context.Context, dest []kgo.Opt, topics []string, compacted bool) error {
	cl, err := kgo.NewClient(dest...)
	if err != nil {
		return err
	}
	defer cl.Close()
	all, _ := ask.TopicConfigs(ctx, cl, topics...) // each has its own error
	for _, topic := range topics {
		switch c, limit := all[topic], all[topic].Int("max.message.bytes"); {
		case c.Err != nil:
			return fmt.Errorf("read the configs of topic %s on the destination: %w", topic, c.Err)
		case c.Compacts() && !compacted:
			return fmt.Errorf("%s: %w", topic, ErrCompacted)
		case limit >= 0:
			w.limits[topic] = int32(min(limit, math.MaxInt32))
		}
	}
	return nil
}

// LeastBatchLimit is the lowest limit for a batch's bytes that the client library accepts.
const LeastBatchLimit = 512

// batchLimit keeps a topic's own limit within what the client library accepts.
func (w *Writer) batchLimit(topic string) int32 {
	if n, ok := w.limits[topic]; ok {
		return min(max(n, LeastBatchLimit), 64<<20)
	}
	return 1_000_000
}

func (w *Writer) fence(ctx context.Context) error {
	if _, _, err := w.cl.ProducerID(ctx); err != nil {
		return err
	}
	ends, err := ask.Offsets(ctx, w.cl, logread.HighWatermark, w.view.Name())
	if err != nil {
		return err
	}
	for k, end := range ends.Known() {
		if err := w.view.WaitFor(ctx, k.Partition, end); err != nil {
			return err
		}
	}
	return nil
}

// Close aborts what is not committed, and closes the connections.
func (w *Writer) Close() {
	if w.begun {
		_ = w.step(context.Background(), func(ctx context.Context) error { return w.cl.EndTransaction(ctx, kgo.TryAbort) }) // otherwise its timeout aborts it
		w.begun = false
	}
	w.disconnect()
}

func (w *Writer) disconnect() {
	if !w.closed.Swap(true) {
		w.cl.Close()
	}
}

// Add puts a copy of a record into the next transaction, with its key, headers and timestamp. stop is its partition here,
// or nil if the ledger doesn't know the topic. Add reports whether the caller should commit now.
func (w *Writer) Add(ctx context.Context, stop *ledger.PartitionState, r Record) (due bool, _ error) {
	if err := w.Written.Add(r.Record); err != nil {
		return false, err
	}
	own := &kgo.Record{Topic: r.Topic, Partition: r.Partition, Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value), Timestamp: r.Timestamp}
	for _, h := range r.Headers {
		own.Headers = append(own.Headers, kgo.RecordHeader{Key: h.Key, Value: bytes.Clone(h.Value)})
	}
	w.chunk = append(w.chunk, own)
	w.size += r.size()
	w.pending++
	if stop != nil {
		w.stops[stop] = true
	} else {
		w.plain[r.Topic] = true
	}
	w.Pass(r)
	full := w.size >= max(w.carries, leastChunkBytes) || len(w.chunk) >= chunkRecords
	switch {
	case len(w.passage.open) == 0:
		return full || w.begun, nil
	case full:
		if err := context.Cause(ctx); err != nil {
			return false, err
		}
		return false, w.flush(ctx)
	}
	return false, nil
}

// Settle notes a record as written that is here without the Writer's help. A later run then skips it, even if retention
// has removed the proof.
func (w *Writer) Settle(r Record) error {
	w.Pass(r)
	return w.Written.Add(r.Record)
}

// Pass goes past a record that is not to be written.
func (w *Writer) Pass(r Record) { w.passage.pass(r) }

// Pending returns the number of records in the next transaction.
func (w *Writer) Pending() int64 { return w.pending }

// Commit ends the transaction that holds the added records, and puts the caller's notes into it.
func (w *Writer) Commit(ctx context.Context, notes ...*ledger.Note) error {
	var entries []*kgo.Record
	for _, n := range append(w.Written.changes(), notes...) {
		e, err := entryOf(w.view.Name(), n)
		if err != nil {
			return err
		}
		entries = append(entries, e)
	}
	if len(entries) == 0 {
		return nil
	}
	// The entries go last, because the ledger's readers wait while they are uncommitted.
	err := w.flush(ctx)
	if err == nil {
		err = w.send(ctx, entries)
	}
	if err == nil {
		w.begun = false
		err = w.step(ctx, func(ctx context.Context) error { return w.cl.EndTransaction(ctx, kgo.TryCommit) })
	}
	w.pending = 0
	clear(w.stops)
	clear(w.plain)
	return err
}

func (w *Writer) flush(ctx context.Context) error {
	records := w.chunk
	size := w.size
	began := time.Now()
	w.chunk = nil
	w.size = 0
	err := w.send(ctx, records)
	if size >= leastChunkBytes {
		w.carries = int(min(int64(size)*int64(chunkTime)/int64(time.Since(began)+1), chunkBytes))
	}
	return err
}

func (w *Writer) send(ctx context.Context, records []*kgo.Record) error {
	if err := w.writable(); err != nil {
		return err
	}
	if !w.begun {
		if err := w.cl.BeginTransaction(); err != nil {
			return err
		}
		w.begun = true
	}
	return w.step(ctx, func(ctx context.Context) error { return w.cl.ProduceSync(ctx, records...).FirstErr() })
}

// step takes one step of a transaction.
func (w *Writer) step(ctx context.Context, f func(context.Context) error) error {
	// An interrupt lets the step finish, so that the transaction can be ended. Left open, it would hold readers up.
	ctx, cancel := transit.WithTimeout(context.WithoutCancel(ctx), w.patience, w.cl)
	defer cancel()
	// An idempotent producer ignores its context while a batch is unanswered, and would wait for a dead broker for ever.
	defer context.AfterFunc(ctx, w.disconnect)()
	switch err := f(ctx); {
	case ctx.Err() != nil:
		w.begun = false // no abort would get through
		return fmt.Errorf("the destination has not taken the records within %v", w.patience)
	case errors.Is(err, kerr.ProducerFenced), errors.Is(err, kerr.InvalidProducerEpoch):
		return fmt.Errorf("%w: %w", ErrFenced, err)
	default:
		return err
	}
}

// writable does the proxy's check, as these writes go to the brokers directly.
func (w *Writer) writable() error { return Writable(w.view, w.stops, w.plain) }

// Writable says why a Writer would refuse records for some STOPPED partitions, or for topics that were never mirrored.
func Writable(view *ledger.View, stops map[*ledger.PartitionState]bool, plain map[string]bool) error {
	if !view.Fresh() {
		return errors.New("the ledger can't be read to its end")
	}
	for topic := range plain {
		if view.HasTopic(topic) {
			return fmt.Errorf("topic %s is being mirrored now, and takes no writes", topic)
		}
	}
	for was := range stops {
		p := view.Partition(was.Topic, was.Partition)
		if !stillStopped(p, was) {
			return fmt.Errorf("%s is failing back, and takes no more writes", partkey.Of(was.Topic, was.Partition))
		}
		if view.WritesBlocked(p) {
			return problem.Errorf("%s takes no writes, because a switch is under way or has left the clients on the source: %s shows where they are",
				partkey.Of(was.Topic, was.Partition), problem.Run("status"))
		}
		if view.Detachment(was.Topic).Step == ledger.Levelling {
			return fmt.Errorf("topic %s takes no writes past the proxy while a detach levels it: run the command again afterwards",
				was.Topic)
		}
		if view.Detachment(was.Topic).Step == ledger.Rewriting {
			return fmt.Errorf("topic %s takes no writes while a detach rewrites it: run the command again afterwards", was.Topic)
		}
	}
	return nil
}

// stillStopped reports whether a partition is known to have stayed STOPPED since its ledger entry was as in was. If it has not, the
// brokers would acknowledge records that clients may never see. p may be nil.
func stillStopped(p *ledger.Partition, was *ledger.PartitionState) bool {
	switch {
	case p == nil || p.Err != nil:
		return false // Its ledger entry is gone, or can't be read.
	case !p.Record.State.Writable():
		return false // It is mirrored again.
	case p.Record.Lineage != was.Lineage:
		return false // It has failed back in between, because a failback that cuts gives the log's history a new id, its Lineage.
	}
	return !p.Pending() // A command that is not obeyed yet may be a failback.
}

func entryOf(topic string, note *ledger.Note) (*kgo.Record, error) {
	key, err := ledger.ParseKey([]byte(note.Key()))
	if err != nil {
		return nil, err
	}
	value, err := note.Encode()
	return &kgo.Record{Topic: topic, Partition: key.LedgerPartition(), Key: []byte(note.Key()), Value: value}, err
}
