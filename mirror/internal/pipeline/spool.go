package pipeline

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The transaction buffer keeps a partition's batches in memory while they wait for the markers of the source's transactions. The spool is a
// topic on the destination for the batches that don't fit into the buffer, or have waited for long (R4). Each record of the spool is one
// [txnbuffer.Entry]. Its key is a spoolKey in JSON, and its value is the source's batches, unchanged.

const (
	spoolFormat = 1
	// spoolWait is the timeout of one request to the spool, because operators' commands for the partition wait meanwhile.
	spoolWait = 10 * time.Second
	// spoolRetryPause is how long the spool is left alone after a failure.
	spoolRetryPause = 5 * time.Second
	// spoolTrimEvery is the interval at which entries are deleted from the spool. An entry is deleted only after it has been unused for a
	// whole interval. The mirror stores its position in the ledger several times in that interval. So an instance that resumes at the
	// stored position still finds the entries that it needs.
	spoolTrimEvery = 30 * time.Second
	// handOverWait is how long writing the spool may delay the hand-over of a partition to another instance.
	handOverWait = 2 * time.Second
)

// spoolKey is the JSON key of a record in the spool. It says which source offsets the record's batches cover. It also identifies the log's
// history and the version of the ledger entry at the time of the write, so that outdated records can be ignored.
type spoolKey struct {
	V int `json:"v"`
	// Lineage and Owner are copied from the partition's ledger entry when the record is written. Lineage is a random id of the log, which
	// changes when the log's history starts anew. Owner is the version number of the ledger entry. It orders the instances that have
	// mirrored the partition, because a later instance has a higher number.
	Lineage string `json:"lineage"`
	Owner   int64  `json:"owner"`
	txnbuffer.Entry
}

// spoolState tracks one partition of the spool: its start and end offsets, which entries can be deleted, and the back-off after a failed
// write or deletion.
type spoolState struct {
	start, end int64
	// unused is the offset up to which the next trim may delete. The entries below it were already unneeded at the last trim.
	unused  int64
	trimAt  time.Time
	err     error // why the last write or trim failed
	retryAt time.Time
}

// ErrSpoolGone says that the spool, or an entry of it, does not exist.
var ErrSpoolGone = errors.New("the spool no longer has the batches")

var errNoSpool = errors.New("this engine has no spool")

// spoolErr returns the reason why the spool can't be written now, or nil. mu is held.
func (p *Pipeline) spoolErr() error {
	switch _, size := p.txns.buffer.Spooled(); {
	case p.ws.Spools == nil:
		return errNoSpool
	case size >= p.ws.Tuning.SpoolMaxBytes:
		return fmt.Errorf("the spool holds %d bytes of the partition, which is its limit: "+
			"end the transaction on the source, or raise spool_max_bytes of the mirror", size)
	}
	return p.txns.spool.err
}

// spoolJob returns the spool I/O that is due now, or nil. mu is held.
func (p *Pipeline) spoolJob() func(context.Context) error {
	t := &p.txns
	if p.ws.Spools == nil {
		return nil
	}
	if t.buffer == nil && t.spool.start >= t.spool.end {
		return nil // The source has no transactions, and the spool is empty, so there is nothing to write or to delete.
	}
	_, size := t.buffer.Spooled()
	switch now := time.Now(); {
	case now.Before(t.spool.retryAt):
		// The back-off after a failure of the spool is not over yet.
	case t.spool.start < p.spoolUnused() && now.After(t.spool.trimAt) && !p.rebuilding():
		// The spool's oldest entries can be deleted. That is done before any write, so that a spool which can't be trimmed doesn't grow.
		// Nothing is deleted while a compacted partition is written a second time, because a failover would return to the first copy, which
		// may need the entries.
		return p.trimSpool
	case t.buffer == nil || size >= p.ws.Tuning.SpoolMaxBytes:
		// There is nothing to write, or the spool has reached its limit.
	case t.buffer.Full() || p.spoolDue(now):
		// The transaction buffer is out of memory, or has batches that are due to be stored. Those batches would be lost if this instance
		// crashed and the source were lost too (R4).
		return func(ctx context.Context) error {
			p.spill(ctx)
			return nil
		}
	}
	if t.wanted != nil && p.running {
		return p.loadWanted
	}
	return nil
}

// spoolUnused returns the offset in the spool below which no entry is needed any more. mu is held.
func (p *Pipeline) spoolUnused() int64 {
	if p.protection.reportedSafe > max(p.tail.Position, p.txns.buffer.SpooledEnd()) {
		return p.txns.spool.start
	}
	if oldest, size := p.txns.buffer.Spooled(); size > 0 {
		return oldest
	}
	return p.txns.spool.end
}

// spoolDone stores the outcome of a request to the spool. After a failure, mirroring goes on, and keeps the waiting records in memory for
// as long as they fit. mu is held.
func (p *Pipeline) spoolDone(err error) {
	s := &p.txns.spool
	if err != nil {
		if s.err == nil && !errors.Is(err, context.Canceled) {
			p.slog.Warn("the spool can't be used: records behind an open transaction are kept in memory only", "err", err)
		}
		s.retryAt = time.Now().Add(spoolRetryPause)
	}
	s.err = err
}

// withSpool lends f a connection to the leader of the partition's spool.
func (p *Pipeline) withSpool(
	ctx context.Context,
	create bool,
	f func(ctx context.Context, c *kconn.Conn, l conns.Leader, topic string) error,
) error {
	ctx, cancel := transit.WithTimeout(ctx, spoolWait)
	defer cancel()
	topic := SpoolTopic(p.topic)
	for try := 0; ; try++ {
		l, err := p.ws.Spools.Leader(ctx, p.topic, p.partition, create)
		if err == nil {
			err = p.ws.DestPool.WithUnlimited(ctx, l.Addr, func(c *kconn.Conn) error { return f(ctx, c, l, topic) })
		}
		switch {
		case err == nil:
			return nil
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			// The error is not wrapped, because callers fail the partition at an authorisation error. A missing right on the spool must not
			// have that effect.
			return fmt.Errorf("the destination refuses Lockstep the topic %s: "+
				"grant its user Create, Alter, Describe, Read, Write and Delete on topics with the prefix %s", topic, spoolTopicPrefix)
		case !kerr.IsRetriable(err) || ctx.Err() != nil:
			return fmt.Errorf("spool %s: %w", partkey.Of(topic, p.partition), err)
		}
		backoff.Sleep(ctx, fault.Pause(try, fault.PauseMin, time.Second)) // the topic is new, or its leader moves
	}
}

// spill moves the transaction buffer's oldest batches to the spool, and reports whether it did.
func (p *Pipeline) spill(ctx context.Context) bool {
	p.mu.Lock()
	w, ok := p.txns.buffer, false
	var key spoolKey
	if w != nil {
		key = spoolKey{V: spoolFormat, Lineage: p.rec.Lineage, Owner: p.rec.StateEpoch}
		key.Entry, ok = w.NextEntry()
		if !ok {
			w.Evict()
		}
	}
	p.mu.Unlock()
	if !ok {
		return false
	}
	var at int64
	err := p.withSpool(ctx, true, func(ctx context.Context, c *kconn.Conn, l conns.Leader, topic string) error {
		text, err := json.Marshal(key)
		if err == nil {
			at, err = produce.SendOne(ctx, c, l, topic, p.partition, produce.OneRecordBatch(text, key.Batches, time.Now()), spoolWait)
		}
		return err
	})
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spoolDone(err)
	if err != nil {
		return false
	}
	if at < p.txns.spool.end { // the topic was created again
		p.txns.spool = spoolState{}
	}
	p.txns.spool.end = at + 1
	switch {
	case p.txns.buffer != w:
	case p.writesThrough() && !w.Full():
		w.MarkSpooled(key.Entry, at)
	default:
		w.MarkSpooledAndFree(key.Entry, at)
	}
	p.notifyProgress()
	return true
}

// HandOver writes the batches that wait for their transactions' markers to the spool, because the source may be gone when another instance
// takes the partition over. The pipeline must be halted, and the caller must not run other I/O on the spool ([Needs].Chore) at the same
// time.
func (p *Pipeline) HandOver(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, handOverWait)
	defer cancel()
	p.mu.Lock()
	if p.rebuilding() {
		p.unpark()
	}
	more := p.fetchedEnd() > p.tail.Position && p.spoolErr() == nil
	p.mu.Unlock()
	for more {
		more = p.spill(ctx)
	}
}

// trimSpool deletes the spool's entries that the mirror no longer needs. It deletes only entries that were already unneeded at the previous
// call, because another instance that takes over may resume at a slightly older offset.
func (p *Pipeline) trimSpool(ctx context.Context) error {
	p.mu.Lock()
	s := &p.txns.spool
	from := s.start
	to := min(s.unused, p.spoolUnused())
	p.mu.Unlock()
	var err error
	if to > from {
		err = p.withSpool(ctx, false, func(ctx context.Context, c *kconn.Conn, _ conns.Leader, topic string) error {
			return conns.DeleteRecords(ctx, c, topic, p.partition, to)
		})
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if SpoolGone(err) {
		err = nil
	}
	p.spoolDone(err)
	if err == nil {
		s.unused = p.spoolUnused()
		s.start = max(from, to)
		s.trimAt = time.Now().Add(spoolTrimEvery)
	}
	return nil
}

// SpoolGone reports whether err says that the spool, or the requested entry, no longer exists.
func SpoolGone(err error) bool {
	return errors.Is(err, ErrSpoolGone) || errors.Is(err, kerr.OffsetOutOfRange)
}

// readSpool reads the entries at the offsets [from, to). It passes over records
// that this release doesn't understand.
func (p *Pipeline) readSpool(ctx context.Context, from, to int64, f func(key spoolKey, at int64)) error {
	return p.withSpool(ctx, false, func(ctx context.Context, c *kconn.Conn, l conns.Leader, topic string) error {
		return conns.ReadBatches(ctx, c, l.Target(topic, p.partition), from, to, func(b protocol.Batch) error {
			from = b.NextOffset() // a retry continues at this offset
			return protocol.Records(b, func(r protocol.RecordView) bool {
				var key spoolKey
				if json.Unmarshal(r.Key, &key) == nil && key.V == spoolFormat {
					key.Batches = r.Value
					f(key, b.BaseOffset())
				}
				return false
			})
		})
	})
}

// load reads a range of batches from the spool back into the transaction buffer.
func (p *Pipeline) load(ctx context.Context, w *txnbuffer.Buffer, s txnbuffer.SpoolRef) error {
	var batches []byte
	err := p.readSpool(ctx, s.At, s.At+1, func(key spoolKey, _ int64) {
		if key.From == s.From && key.Next == s.Next {
			batches = slices.Clone(key.Batches)
		}
	})
	if err != nil {
		return err
	}
	if batches == nil {
		return ErrSpoolGone
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w.Load(s, batches)
	return nil
}

// loadWanted reads the next batches to be written back from the spool into memory. If the read fails and the source is reachable, the
// records are fetched from the source again.
func (p *Pipeline) loadWanted(ctx context.Context) error {
	p.mu.Lock()
	w := p.txns.buffer
	s := p.txns.wanted
	src := p.src
	p.mu.Unlock()
	if s == nil {
		return nil
	}
	err := p.load(ctx, w, *s)
	if err != nil && !SpoolGone(err) {
		sourceCtx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, away := p.ws.SourceEnds.ListOffset(sourceCtx, src.Addr, p.topic, p.partition, src.Epoch, conns.Latest); away != nil {
			return err
		}
	}
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.txns.wanted = nil
	if err != nil {
		p.spoolDone(err)
		p.setTxnBuffer(nil)
	}
	return nil
}

// RestoreTxnBuffer rebuilds the buffer of batches that wait for their transactions' markers. It reads them from the spool, where they were
// stored while the partition was mirrored earlier. at says where the destination's log ends, and only the batches after that offset are
// restored.
func (p *Pipeline) RestoreTxnBuffer(ctx context.Context, at txnbuffer.Start) error {
	if p.ws.Spools == nil {
		return nil
	}
	p.mu.Lock()
	rec, hasReportedSafe := p.rec, p.protection.reportedSafe > 0
	p.mu.Unlock()
	var start, end int64
	err := p.withSpool(ctx, false, func(ctx context.Context, c *kconn.Conn, l conns.Leader, topic string) (err error) {
		start, err = conns.ListOffset(ctx, c, topic, p.partition, l.Epoch, conns.Earliest)
		if err == nil {
			end, err = conns.ListOffset(ctx, c, topic, p.partition, l.Epoch, conns.Latest)
		}
		return err
	})
	replay := txnbuffer.Replay{
		Pool:          p.ws.Source.Pool,
		Budget:        &p.memory().TxnBuffers,
		Start:         at,
		PreferLongest: hasReportedSafe,
		NeedsRelease:  p.txnsNeedRelease(),
	}
	for again := err == nil; again; again = err == nil && replay.Restart() {
		err = p.replaySpool(ctx, &replay, rec, start, end)
	}
	if errors.Is(err, ErrSpoolGone) {
		return nil
	}
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.txns.spool = spoolState{start: start, end: end}
	if w := replay.Result(); w != nil {
		p.slog.Info("took up the spool", "from", at.Offset, "to", w.End())
		w.SetBudget(&p.memory().TxnBuffers) // the priority may have changed meanwhile
		p.setTxnBuffer(w)
	}
	return nil
}

// replaySpool passes the spool's entries at the offsets [start, end) to replay.
func (p *Pipeline) replaySpool(ctx context.Context, replay *txnbuffer.Replay, rec *ledger.PartitionState, start, end int64) (err error) {
	const step = 32 // entries that are read within one spoolWait
	owner := rec.CutAt
	for from := start; from < end && err == nil; from += step {
		err = p.readSpool(ctx, from, min(from+step, end), func(key spoolKey, at int64) {
			// Ignore an entry that was written before the log's last truncation. Also ignore a delayed write of an instance that had
			// already lost the partition. Such an entry has a lower Owner than an entry before it.
			if key.Lineage == rec.Lineage && key.Owner >= owner && replay.Add(key.Entry, at) {
				owner = key.Owner
				for b := range txnbuffer.Batches(key.Batches) {
					p.producers.Observe(b)
				}
			}
		})
	}
	return err
}

const spoolTopicPrefix = ledger.SpoolPrefix

// SpoolTopic is the name of a mirrored topic's spool. Partition n of the spool
// serves partition n of the topic.
func SpoolTopic(topic string) string {
	const longest = 249 // Kafka's maximum length of a topic name (org.apache.kafka.common.internals.Topic)
	name := spoolTopicPrefix + "_" + topic
	if len(name) > longest {
		name = fmt.Sprintf("%s-%x", name[:longest-1-2*sha256.Size], sha256.Sum256([]byte(topic)))
	}
	return name
}

// Spools is the interface through which a pipeline finds the leader of its spool partition on the destination, and creates the spool topic
// if necessary.
type Spools interface {
	// Leader returns the leader of a mirrored partition's spool. If there is no
	// spool, it creates one or returns ErrSpoolGone.
	Leader(ctx context.Context, topic string, partition int32, create bool) (conns.Leader, error)
}
