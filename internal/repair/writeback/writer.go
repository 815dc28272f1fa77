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

// TransactionalID is the transactional id of every run of `lockstep late append` and `lockstep diverged import`, so that a second run
// fences the first. It begins like the transactional ids that write the ledger, so Lockstep's user already has the rights for it.
const TransactionalID = ledger.TransactionalIDPrefix + "late"

// responseTimeout is how long the destination may take to respond.
const responseTimeout = 30 * time.Second

// A Writer sends the diverged records in chunks, and these are the limits of one chunk. The Writer also commits after each chunk, unless
// that would split a transaction of the records' original producer.
const (
	chunkBytes   = 2 << 20
	chunkRecords = 10_000
)

// A Writer normally sends one chunk of records in each transaction. The brokers abort a transaction at its timeout, even if it is making
// progress. So the first chunk is small. Each further chunk has as many bytes as the connection has recently transferred in chunkTime.
const (
	minChunkBytes = 64 << 10
	chunkTime     = ledger.TransactionTimeout / 4
)

// A Writer's transactions normally have a short timeout, ledger.TransactionTimeout. If the command is killed, its open transaction blocks
// consumers for that long. A transaction of more than shortBytes gets a longer timeout, which allows for writing the excess at
// bytesPerSecond.
const (
	shortBytes     = 16 << 20
	bytesPerSecond = 2 << 20
	// longestTimeout is the brokers' default transaction.max.timeout.ms.
	longestTimeout = 15 * time.Minute
)

// Writer is a transactional producer that appends diverged records to the destination. Each transaction contains some records, and the
// ledger entries that mark them as written. So even if the command is killed, its next run can tell which records are written. After an
// error, the Writer must not be used again.
type Writer struct {
	// Written holds the records that earlier runs have written, and the records that this run has added.
	Written *Written

	cl      *kgo.Client
	closed  atomic.Bool
	timeout time.Duration
	view    *ledger.View
	limits  map[string]int32 // max.message.bytes by topic
	units   unitTracker
	// chunkLimit is the size in bytes at which the collected records are sent. It follows the connection's recent speed, so that sending
	// them doesn't exceed the transaction's timeout.
	chunkLimit int

	// These fields describe the next transaction.
	begun      bool
	pending    int64
	chunk      []*kgo.Record // the records that are not sent yet
	size       int
	states     map[*ledger.PartitionState]bool
	unmirrored map[string]bool // topics that were never mirrored
}

// ErrCompacted means that a write was refused because old values would replace newer values in a compacted topic.
var ErrCompacted = errors.New("the topic is compacted, so an old record would replace what clients have written under its key since")

// ErrFenced means that the broker has fenced the Writer's transactional producer, so the command that appends diverged records must end.
var ErrFenced = errors.New("another append or import has taken over, or the destination was too slow for so large a transaction")

// New returns a Writer for appending diverged records. It fences the Writers of earlier commands, and waits until view, which must be
// running, shows everything that they have committed. So the caller must call New before it decides which records are left to write. units
// says which records must be committed together. It must already contain every record that will be passed to Add or Skip.
func New(
	ctx context.Context,
	dest []kgo.Opt,
	view *ledger.View,
	topics []string,
	compacted bool,
	units *AtomicUnits,
) (_ *Writer, err error) {
	ctx, cancel := transit.WithTimeout(ctx, responseTimeout)
	defer cancel()
	w := &Writer{
		view:       view,
		timeout:    responseTimeout,
		limits:     map[string]int32{},
		Written:    NewWritten(view),
		states:     map[*ledger.PartitionState]bool{},
		unmirrored: map[string]bool{},
	}
	if err := w.readConfigs(ctx, dest, topics, compacted); err != nil {
		return nil, err
	}
	w.units = newUnitTracker(units)
	for timeout := timeoutFor(units.maxTxnBytes()); ; timeout = max(timeout/2, ledger.TransactionTimeout) {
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
	return min(ledger.TransactionTimeout+time.Duration(max(size-shortBytes, 0)/bytesPerSecond)*time.Second, longestTimeout)
}

func (w *Writer) readConfigs(ctx context.Context, dest []kgo.Opt, topics []string, compacted bool) error {
	cl, err := kgo.NewClient(dest...)
	if err != nil {
		return err
	}
	defer cl.Close()
	all, _ := ask.TopicConfigs(ctx, cl, topics...) // each topic's result has its own error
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

// MinBatchLimit is the lowest limit for a batch's bytes that the client library accepts.
const MinBatchLimit = 512

// batchLimit returns a topic's max.message.bytes, clamped to the range that the client library accepts.
func (w *Writer) batchLimit(topic string) int32 {
	if n, ok := w.limits[topic]; ok {
		return min(max(n, MinBatchLimit), 64<<20)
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
		// if the abort fails, the broker aborts the transaction at its timeout
		_ = w.step(context.Background(), func(ctx context.Context) error { return w.cl.EndTransaction(ctx, kgo.TryAbort) })
		w.begun = false
	}
	w.disconnect()
}

func (w *Writer) disconnect() {
	if !w.closed.Swap(true) {
		w.cl.Close()
	}
}

// Add puts a copy of a record into the next transaction, with its key, headers and timestamp. state is the partition's state in the
// destination's ledger, or nil if the topic is not in the ledger. Add reports whether the caller should commit now.
func (w *Writer) Add(ctx context.Context, state *ledger.PartitionState, r Record) (due bool, _ error) {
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
	if state != nil {
		w.states[state] = true
	} else {
		w.unmirrored[r.Topic] = true
	}
	w.Skip(r)
	full := w.size >= max(w.chunkLimit, minChunkBytes) || len(w.chunk) >= chunkRecords
	switch {
	case len(w.units.open) == 0:
		return full || w.begun, nil
	case full:
		if err := context.Cause(ctx); err != nil {
			return false, err
		}
		return false, w.flush(ctx)
	}
	return false, nil
}

// MarkWritten marks a record as written without writing it, because the destination already has it. A later run then skips the record, even
// if retention has removed the destination's copy.
func (w *Writer) MarkWritten(r Record) error {
	w.Skip(r)
	return w.Written.Add(r.Record)
}

// Skip tells the Writer that r will not be written. The Writer knows in advance which records belong to r's original transaction, and would
// otherwise wait for r before it commits.
func (w *Writer) Skip(r Record) { w.units.advance(r) }

// Pending returns the number of records in the next transaction.
func (w *Writer) Pending() int64 { return w.pending }

// Commit commits the transaction that holds the added records. It adds the caller's ledger notes to the same transaction.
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
	// Send the ledger entries last, because the ledger's readers must wait while the entries are uncommitted.
	err := w.flush(ctx)
	if err == nil {
		err = w.send(ctx, entries)
	}
	if err == nil {
		w.begun = false
		err = w.step(ctx, func(ctx context.Context) error { return w.cl.EndTransaction(ctx, kgo.TryCommit) })
	}
	w.pending = 0
	clear(w.states)
	clear(w.unmirrored)
	return err
}

func (w *Writer) flush(ctx context.Context) error {
	records := w.chunk
	size := w.size
	began := time.Now()
	w.chunk = nil
	w.size = 0
	err := w.send(ctx, records)
	if size >= minChunkBytes {
		w.chunkLimit = int(min(int64(size)*int64(chunkTime)/int64(time.Since(began)+1), chunkBytes))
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

// step runs f, which is one step of a transaction, with a timeout.
func (w *Writer) step(ctx context.Context, f func(context.Context) error) error {
	// Let the step finish even after an interrupt, so that the transaction can be ended. An open transaction would block consumers.
	ctx, cancel := transit.WithTimeout(context.WithoutCancel(ctx), w.timeout, w.cl)
	defer cancel()
	// Close the client at the timeout. An idempotent producer ignores its context while a batch has no response, and would wait for a dead
	// broker for ever.
	defer context.AfterFunc(ctx, w.disconnect)()
	switch err := f(ctx); {
	case ctx.Err() != nil:
		w.begun = false // an abort would not reach the broker either
		return fmt.Errorf("the destination has not taken the records within %v", w.timeout)
	case errors.Is(err, kerr.ProducerFenced), errors.Is(err, kerr.InvalidProducerEpoch):
		return fmt.Errorf("%w: %w", ErrFenced, err)
	default:
		return err
	}
}

// writable checks that the partitions accept writes. The proxy normally checks that, but these writes go directly to the brokers.
func (w *Writer) writable() error { return Writable(w.view, w.states, w.unmirrored) }

// Writable checks that a Writer may append diverged records to some partitions, and returns the reason if it may not. Pass the ledger
// states of the STOPPED partitions in states. Pass the names of the topics that were never mirrored in unmirrored.
func Writable(view *ledger.View, states map[*ledger.PartitionState]bool, unmirrored map[string]bool) error {
	if !view.Fresh() {
		return errors.New("the ledger can't be read to its end")
	}
	for topic := range unmirrored {
		if view.HasTopic(topic) {
			return fmt.Errorf("topic %s is being mirrored now, and takes no writes", topic)
		}
	}
	for was := range states {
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

// stillStopped reports whether a partition is known to have stayed STOPPED. It compares p, the partition's current ledger entry or nil,
// with an earlier state. The check is needed because a Writer bypasses the proxy. After a failback, the brokers would still acknowledge the
// Writer's records, but clients might never see them.
func stillStopped(p *ledger.Partition, was *ledger.PartitionState) bool {
	switch {
	case p == nil || p.Err != nil:
		return false // The partition's ledger entry is deleted, or can't be read.
	case !p.Record.State.Writable():
		return false // The partition is being mirrored again.
	case p.Record.Lineage != was.Lineage:
		// The partition has failed back in between. A failback that truncates gives the log's history a new id, its Lineage.
		return false
	}
	return !p.Pending() // A command that is not handled yet may be a failback.
}

func entryOf(topic string, note *ledger.Note) (*kgo.Record, error) {
	key, err := ledger.ParseKey([]byte(note.Key()))
	if err != nil {
		return nil, err
	}
	value, err := note.Encode()
	return &kgo.Record{Topic: topic, Partition: key.LedgerPartition(), Key: []byte(note.Key()), Value: value}, err
}
