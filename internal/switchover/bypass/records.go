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

// These bound the reading for one comparison.
const (
	readLimit  = 2 * time.Second
	readBytes  = 16 << 20
	chunkBytes = 512 << 10
)

var (
	errEnough  = errors.New("the answer is known")
	errTooMuch = errors.New("there is too much to read")
)

// reader tells producers' records from the other things that take offsets.
type reader struct {
	cl     *kgo.Client
	topics *ask.Picture
	bytes  int            // that it may still read
	own    map[int64]bool // whether a transactional producer is Lockstep's
}

func newReader(cl *kgo.Client, topics *ask.Picture) *reader {
	return &reader{cl: cl, topics: topics, bytes: readBytes, own: map[int64]bool{}}
}

// haveMoreThan reports whether some stretches have more than a number of producers' records. It reads only until that is certain.
func (r *reader) haveMoreThan(ctx context.Context, stretches []stretch, passed int64) (bool, error) {
	least := int64(0)
	most := length(stretches)
	for _, s := range stretches {
		counted := s.from
		err := r.each(ctx, s, func(b protocol.Batch) error {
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

// each reads a stretch. Its last records may not be replicated yet, and can be fetched only then.
func (r *reader) each(ctx context.Context, s stretch, f func(protocol.Batch) error) error {
	leader, target, err := r.topics.Leader(s.Topic, s.Partition)
	if err != nil {
		return err
	}
	next := func(from int64) (chunk logread.Chunk, err error) {
		if r.bytes <= 0 {
			return chunk, errTooMuch
		}
		err = ask.Persist(ctx, func() (err error) {
			chunk, err = logread.Read(ctx, leader, logread.Query{Target: target, MaxBytes: chunkBytes}, from, s.to)
			return err
		})
		r.bytes -= len(chunk.Records)
		return chunk, err
	}
	return logread.Each(s.from, s.to, next, func(b protocol.Batch, _ bool) error { return f(b) })
}

// producersRecords is 0 for a marker, and for what `lockstep late append` and `lockstep diverged import` write to the brokers.
func (r *reader) producersRecords(ctx context.Context, b protocol.Batch) (int64, error) {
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

// isOwn reports whether a producer id belongs to one of Lockstep's own transactional ids, whose records must not be taken for those of a
// client that bypasses the fronts. Lockstep's user has the right to describe its own ids, so the brokers list them.
func (r *reader) isOwn(ctx context.Context, producer int64) (bool, error) {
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
