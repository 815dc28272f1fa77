package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/time/rate"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// cluster is the source or the destination of a comparison.
type cluster struct {
	what     string // source, destination
	cl       *kgo.Client
	adm      *kadm.Client
	limit    *rate.Limiter // nil: none
	maxBytes int32         // of an answer
	patience time.Duration
	read     func(bytes int)
	leaders  *ask.MetadataCache
}

const answerBytes = 4 << 20

func (c *cluster) id(ctx context.Context) (string, error) {
	m, err := ask.Topics(ctx, c.cl)
	if err != nil {
		return "", fmt.Errorf("reach the %s: %w", c.what, err)
	}
	return m.Cluster, nil
}

// topics returns the named topics, or all if none is named.
func (c *cluster) topics(ctx context.Context, names ...string) (*ask.Snapshot, error) {
	p, err := ask.MetadataQuery{Topics: names, All: len(names) == 0}.Send(ctx, c.cl)
	if err != nil {
		return nil, fmt.Errorf("metadata of the %s: %w", c.what, err)
	}
	for name, t := range p.Topics {
		if errors.Is(t.Err, kerr.TopicAuthorizationFailed) {
			t.Err = fmt.Errorf("it is missing, or hidden from this user: %w", t.Err)
			p.Topics[name] = t
		}
	}
	return p, nil
}

// retry calls f until it succeeds, fails for good, or patience is over.
func (c *cluster) retry(ctx context.Context, f func() error) error {
	began := time.Now()
	for pauses := backoff.New(50*time.Millisecond, time.Second); ; {
		err := f()
		if _, moved := errors.AsType[*movedError](err); moved || ctx.Err() != nil || !ask.Retriable(err) {
			return err
		}
		if time.Since(began) > c.patience {
			return fmt.Errorf("%w (tried for %s)", err, c.patience)
		}
		if !pauses.Sleep(ctx) {
			return ctx.Err()
		}
	}
}

// fetch returns one answer for the start of the range [from, to).
func (c *cluster) fetch(ctx context.Context, at partkey.Key, from, to int64) chunk {
	var out chunk
	var doubted time.Time // a leader that was told before this has failed
	err := c.retry(ctx, func() (err error) {
		began := time.Now()
		out.Chunk, err = c.fetchOnce(ctx, doubted, at, from, to)
		doubted = began
		if errors.Is(err, kerr.OffsetOutOfRange) {
			return c.outOfRange(ctx, at, from)
		}
		return err
	})
	if err != nil {
		var moved *movedError
		if !errors.As(err, &moved) {
			err = fmt.Errorf("read the %s at offset %d: %w", c.what, from, err)
		}
		return chunk{err: err}
	}
	return out
}

// outOfRange explains OFFSET_OUT_OF_RANGE for an offset that was in range. Either the log's start has moved or the log
// was cut.
func (c *cluster) outOfRange(ctx context.Context, at partkey.Key, from int64) error {
	start, err := c.offset(ctx, at, logread.Start)
	if err != nil {
		return err
	}
	if start > from {
		return &movedError{start}
	}
	end, err := c.offset(ctx, at, logread.HighWatermark)
	if err != nil {
		return err
	}
	return fmt.Errorf("%w: the log ends at %d now: it was cut while it was read; run it again", kerr.OffsetOutOfRange, end)
}

func (c *cluster) offset(ctx context.Context, at partkey.Key, m logread.OffsetSpec) (int64, error) {
	all, _ := ask.Offsets(ctx, c.cl, m, at.Topic) // the other partitions' errors don't count
	a := all.Of(at.Topic, at.Partition)
	return a.Offset, a.Err
}

func (c *cluster) fetchOnce(ctx context.Context, doubted time.Time, at partkey.Key, from, to int64) (logread.Chunk, error) {
	p, _ := c.leaders.Topics(ctx, doubted, at.Topic) // the topic has the error
	leader, t, err := p.Leader(at.Topic, at.Partition)
	if err != nil {
		return logread.Chunk{}, err
	}
	t.Epoch = logread.AnyEpoch
	got, err := logread.Read(ctx, leader, logread.Query{
		Target:    t,
		MaxBytes:  c.maxBytes,
		MaxWait:   100 * time.Millisecond,
		Committed: true,
	}, from, to)
	if err != nil {
		return got, err
	}
	c.read(len(got.Records))
	return got, c.wait(ctx, len(got.Records))
}

// wait applies the rate limit after the caller has read n bytes.
func (c *cluster) wait(ctx context.Context, n int) error {
	for c.limit != nil && n > 0 {
		m := min(n, c.limit.Burst())
		if err := c.limit.WaitN(ctx, m); err != nil {
			return err
		}
		n -= m
	}
	return nil
}

// ends returns the log start and the last stable offset of every partition of the topics. It fails only if the cluster
// as a whole doesn't answer.
func (c *cluster) ends(ctx context.Context, topics []string) (starts, ends ask.ListedOffsets, err error) {
	lasting := func(_ partkey.Key, err error) bool { return !ask.Retriable(err) }
	err = c.retry(ctx, func() error {
		starts, ends, _ = ask.Bounds(ctx, c.cl, logread.Stable, topics...)
		return cmp.Or(starts.ErrExcept(lasting), ends.ErrExcept(lasting))
	})
	if len(ends.Topics()) == 0 && ends.ErrExceptRetriable() != nil {
		return starts, ends, fmt.Errorf("offsets of the %s: %w", c.what, cmp.Or(err, ends.ErrExceptRetriable()))
	}
	return starts, ends, nil
}

// configs holds a topic's settings for compaction and retention.
type configs struct {
	compact        bool
	retentionMS    int64 // -1: none
	retentionBytes int64 // -1: none
	known          bool  // the configs could be read
	err            error // why not
}

// expired reports whether a record's timestamp is past the topic's retention.ms.
func (c configs) expired(timestamp int64) bool {
	return c.known && c.retentionMS >= 0 && time.Now().UnixMilli()-timestamp >= c.retentionMS
}

// mayHaveDeleted reports whether the topic's retention can explain that a record with this timestamp is gone.
func (c configs) mayHaveDeleted(timestamp int64) bool {
	if c.expired(timestamp) {
		return true
	}
	return c.known && c.retentionBytes >= 0 // A size limit can delete a record of any age.
}

// dueOnSource reports whether the source's own retention gives up a record that
// the destination has deleted. Brokers delete whole segments, so with equal
// settings either side may be first. A size limit can't be checked record by
// record: it counts if the destination's limits are no lower than the source's.
func (p *partition) dueOnSource(timestamp int64) bool {
	src, dst := p.src.configs, p.dst.configs
	if src.expired(timestamp) {
		// The source is about to delete the record too. Its absence is still a difference unless retention explains it.
		return dst.mayHaveDeleted(timestamp)
	}
	if !src.known || !dst.known {
		return false // Without both sides' configs, the limits can't be compared.
	}

	// The record has not expired on the source, so only a size limit can excuse its absence. But if it has expired on the
	// destination, retention.ms is shorter there than on the source, and that counts as a difference.
	sizeLimited := src.retentionBytes >= 0 && dst.retentionBytes >= src.retentionBytes
	return sizeLimited && !dst.expired(timestamp)
}

func (c *cluster) configs(ctx context.Context, topics []string) map[string]configs {
	out := map[string]configs{}
	all, _ := ask.TopicConfigs(ctx, c.cl, topics...) // each has its own error
	for topic, t := range all {
		x := configs{retentionMS: -1, retentionBytes: -1, known: true, compact: t.Compacts()}
		if t.Err != nil {
			x = configs{err: fmt.Errorf("configs of topic %s on the %s: %w", topic, c.what, t.Err)}
		} else if t.Deletes() {
			x.retentionMS = t.Int("retention.ms")
			x.retentionBytes = t.Int("retention.bytes")
		}
		out[topic] = x
	}
	return out
}
