package bypass

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// These constants limit how much of the logs one comparison reads.
const (
	readLimit  = 2 * time.Second
	readBytes  = 16 << 20
	chunkBytes = 512 << 10
)

var (
	errEnough  = errors.New("the answer is known")
	errTooMuch = errors.New("there is too much to read")
)

// recordCounter reads a partition's new batches and counts the records that clients have produced. It leaves out transaction markers and
// Lockstep's own records, which also use up offsets.
type recordCounter struct {
	cl        *kgo.Client
	topics    *ask.Snapshot
	bytesLeft int            // how many more bytes may be read
	own       map[int64]bool // by producer id, whether a transactional producer is Lockstep's own
}

func newRecordCounter(cl *kgo.Client, topics *ask.Snapshot) *recordCounter {
	return &recordCounter{cl: cl, topics: topics, bytesLeft: readBytes, own: map[int64]bool{}}
}

// haveMoreThan reports whether clients have written more than the given number of records to the offset ranges. It reads only until the
// result is certain.
func (r *recordCounter) haveMoreThan(ctx context.Context, ranges []offsetRange, passed int64) (bool, error) {
	least := int64(0)
	most := length(ranges)
	for _, s := range ranges {
		counted := s.from
		err := r.eachBatch(ctx, s, func(b protocol.Batch) error {
			records, err := r.producersRecords(ctx, b)
			if err != nil {
				return err
			}
			end := min(b.NextOffset(), s.to)
			records = min(records, end-max(b.BaseOffset(), s.from))
			least += records
			most -= end - counted - records
			counted = end
			if least > passed || most <= passed {
				return errEnough
			}
			return nil
		})
		if errors.Is(err, errEnough) {
			break
		}
		if err != nil {
			return false, err
		}
	}
	return least > passed, nil
}

// eachBatch calls f for each batch in a range. It retries, because the last records can be fetched only after they have been replicated.
func (r *recordCounter) eachBatch(ctx context.Context, s offsetRange, f func(protocol.Batch) error) error {
	leader, target, err := r.topics.Leader(s.Topic, s.Partition)
	if err != nil {
		return err
	}
	next := func(from int64) (chunk logread.Chunk, err error) {
		if r.bytesLeft <= 0 {
			return chunk, errTooMuch
		}
		err = ask.Retry(ctx, func() (err error) {
			chunk, err = logread.Read(ctx, leader, logread.Query{Target: target, MaxBytes: chunkBytes}, from, s.to)
			return err
		})
		r.bytesLeft -= len(chunk.Records)
		return chunk, err
	}
	return logread.Each(s.from, s.to, next, func(b protocol.Batch, _ bool) error { return f(b) })
}

// producersRecords returns the number of clients' records in a batch. The number is 0 for a transaction marker, and for the batches that
// `lockstep late append` and `lockstep diverged import` write to the brokers.
func (r *recordCounter) producersRecords(ctx context.Context, b protocol.Batch) (int64, error) {
	if b.IsControl() {
		return 0, nil
	}
	if b.IsTransactional() {
		own, err := r.isOwn(ctx, b.ProducerID())
		if own || err != nil {
			return 0, err
		}
	}
	return int64(b.NumRecords()), nil
}

// isOwn reports whether a producer id belongs to one of Lockstep's own transactional ids. Such a producer must not be mistaken for a client
// that bypasses the fronts. Lockstep's user may describe its own transactional ids, so ListTransactions returns them.
func (r *recordCounter) isOwn(ctx context.Context, producer int64) (bool, error) {
	own, known := r.own[producer]
	if known {
		return own, nil
	}
	listed, err := kadm.NewClient(r.cl).ListTransactions(ctx, []int64{producer}, nil)
	if err != nil {
		return false, err
	}
	for id, t := range listed {
		own = own || (t.ProducerID == producer && strings.HasPrefix(id, ledger.TransactionalIDPrefix))
	}
	r.own[producer] = own
	return own, nil
}
