package late

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// TransactionalID is the same for every append, so that a second one fences the
// first. It has the ledger's prefix, for which Lockstep's user has the rights.
const TransactionalID = ledger.TransactionalIDPrefix + "late"

// A transaction holds at most this much, so that it ends well within its timeout.
const (
	chunkBytes   = 2 << 20
	chunkRecords = 10_000
)

// Appender writes late records to the destination. Each transaction holds some
// records and the ledger entry that says how far they go. However a run ends,
// the next one neither repeats nor skips a record.
type Appender struct {
	cl     *kgo.Client
	view   *ledger.View
	limits map[string]int32 // max.message.bytes by topic
}

// ErrCompacted refuses an append in which old values would replace newer ones.
var ErrCompacted = errors.New("the topic is compacted, so a late record would replace what clients have written under its key since the stop")

// NewAppender fences earlier runs and waits until view, which must be running,
// shows all that they committed. Ranges must be taken after it has returned.
func NewAppender(ctx context.Context, dest []kgo.Opt, view *ledger.View, topics []string, compacted bool) (_ *Appender, err error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	a := &Appender{view: view, limits: map[string]int32{}}
	if err := a.readConfigs(ctx, dest, topics, compacted); err != nil {
		return nil, err
	}
	if a.cl, err = kgo.NewClient(append(slices.Clone(dest),
		kgo.TransactionalID(TransactionalID), kgo.TransactionTimeout(ledger.TransactionTimeout),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytesFn(a.batchLimit),
	)...); err != nil {
		return nil, err
	}
	if err := a.fence(ctx); err != nil {
		a.Close()
		return nil, fmt.Errorf("take over the transactional id %s on the destination: %w", TransactionalID, err)
	}
	return a, nil
}

func (a *Appender) readConfigs(ctx context.Context, dest []kgo.Opt, topics []string, compacted bool) error {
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
				a.limits[t.Name] = int32(n)
			}
		}
	}
	return nil
}

// batchLimit keeps a topic's own limit within what the client library accepts.
func (a *Appender) batchLimit(topic string) int32 {
	if n, ok := a.limits[topic]; ok {
		return min(max(n, 512), 64<<20)
	}
	return 1_000_000
}

func (a *Appender) fence(ctx context.Context) error {
	if _, _, err := a.cl.ProducerID(ctx); err != nil {
		return err
	}
	ends, err := kadm.NewClient(a.cl).ListEndOffsets(ctx, ledger.Topic)
	if err := errors.Join(err, ends.Error()); err != nil {
		return err
	}
	for n, end := range ends[ledger.Topic] {
		if err := a.view.WaitFor(ctx, n, end.Offset); err != nil {
			return err
		}
	}
	return nil
}

// Close closes the connections.
func (a *Appender) Close() { a.cl.Close() }

// Append appends a range's records to their partition here, with their keys,
// headers and timestamps. It returns how many are committed. After an error
// the Appender must not be used again.
func (a *Appender) Append(ctx context.Context, src *Source, g Range) (n int64, err error) {
	if g.From >= g.To && g.Gone == 0 {
		return 0, nil
	}
	var chunk []*kgo.Record
	size := 0
	flush := func(next int64) error {
		if err := a.commit(ctx, g.Record, chunk, appended{Stop: g.Record.Left.At, Next: next, Records: g.Appended + n + int64(len(chunk))}); err != nil {
			if errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) {
				err = fmt.Errorf("another append has taken over, or the destination was too slow: %w", err)
			}
			return fmt.Errorf("append to %s-%d: %w", g.Record.Topic, g.Record.Partition, err)
		}
		n, chunk, size = n+int64(len(chunk)), nil, 0
		return nil
	}
	err = src.Each(ctx, g, func(r *kgo.Record) error {
		chunk = append(chunk, &kgo.Record{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
		size += len(r.Key) + len(r.Value)
		for _, h := range r.Headers {
			size += len(h.Key) + len(h.Value)
		}
		if size < chunkBytes && len(chunk) < chunkRecords {
			return nil
		}
		return flush(r.Offset + 1)
	})
	if err == nil {
		err = flush(g.To)
	}
	return n, err
}

func (a *Appender) commit(ctx context.Context, r *ledger.Record, chunk []*kgo.Record, done appended) error {
	entry, err := done.entry(r)
	if err != nil {
		return err
	}
	// An interrupt lets the transaction finish: left open, it would hold readers up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), patience)
	defer cancel()
	if err := a.cl.BeginTransaction(); err != nil {
		return err
	}
	// The entry goes last, because the ledger's readers wait while it is uncommitted.
	for _, records := range [][]*kgo.Record{chunk, {entry}} {
		err := a.writable(r)
		if err == nil {
			err = a.cl.ProduceSync(ctx, records...).FirstErr()
		}
		if err != nil {
			_ = a.cl.EndTransaction(ctx, kgo.TryAbort) // otherwise its timeout aborts it
			return err
		}
	}
	return a.cl.EndTransaction(ctx, kgo.TryCommit)
}

// writable does the proxy's check, as these writes go to the brokers directly.
func (a *Appender) writable(was *ledger.Record) error {
	p := a.view.Partition(was.Topic, was.Partition)
	switch {
	case !a.view.Fresh():
		return errors.New("the ledger can't be read to its end")
	case p == nil || !Stopped(p.Record) || !p.Record.Left.At.Equal(was.Left.At),
		p.Command != nil && p.Command.Seq > p.Record.CommandSeq:
		return errors.New("the partition is being started, and takes no more writes")
	}
	return nil
}

func (d appended) entry(r *ledger.Record) (*kgo.Record, error) {
	note, err := ledger.NewNote(subjectAppended, r.Key(), d)
	if err != nil {
		return nil, err
	}
	key, err := ledger.ParseKey([]byte(note.Key()))
	if err != nil {
		return nil, err
	}
	value, err := note.Encode()
	return &kgo.Record{Topic: ledger.Topic, Partition: key.LedgerPartition(), Key: []byte(note.Key()), Value: value}, err
}
