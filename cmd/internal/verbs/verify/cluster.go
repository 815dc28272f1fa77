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

// cluster is the connection to one of the two clusters that `lockstep verify` compares, the source or the destination. It fetches records
// and offsets, with retries and an optional rate limit.
type cluster struct {
	role     string // "source" or "destination"
	cl       *kgo.Client
	adm      *kadm.Client
	limit    *rate.Limiter // nil if there is no rate limit
	maxBytes int32         // the size limit of a Fetch response
	retryFor time.Duration
	onRead   func(bytes int)
	leaders  *ask.MetadataCache
}

const maxFetchBytes = 4 << 20

func (c *cluster) id(ctx context.Context) (string, error) {
	m, err := ask.Topics(ctx, c.cl)
	if err != nil {
		return "", fmt.Errorf("reach the %s: %w", c.role, err)
	}
	return m.Cluster, nil
}

// topics returns the metadata of the named topics, or of all topics if names is empty.
func (c *cluster) topics(ctx context.Context, names ...string) (*ask.Snapshot, error) {
	p, err := ask.MetadataQuery{Topics: names, All: len(names) == 0}.Send(ctx, c.cl)
	if err != nil {
		return nil, fmt.Errorf("metadata of the %s: %w", c.role, err)
	}
	for name, t := range p.Topics {
		if errors.Is(t.Err, kerr.TopicAuthorizationFailed) {
			t.Err = fmt.Errorf("it is missing, or hidden from this user: %w", t.Err)
			p.Topics[name] = t
		}
	}
	return p, nil
}

// retry calls f until it succeeds, until it returns an error that is not retriable, or until c.retryFor has passed.
func (c *cluster) retry(ctx context.Context, f func() error) error {
	began := time.Now()
	for pauses := backoff.New(50*time.Millisecond, time.Second); ; {
		err := f()
		if _, moved := errors.AsType[*startMovedError](err); moved || ctx.Err() != nil || !ask.Retriable(err) {
			return err
		}
		if time.Since(began) > c.retryFor {
			return fmt.Errorf("%w (tried for %s)", err, c.retryFor)
		}
		if !pauses.Sleep(ctx) {
			return ctx.Err()
		}
	}
}

// fetch returns the data of one Fetch response for the beginning of the range [from, to). It retries after retriable errors.
func (c *cluster) fetch(ctx context.Context, at partkey.Key, from, to int64) fetchResult {
	var out fetchResult
	var staleBefore time.Time // After a failed attempt, leader metadata from before this time is not used again.
	err := c.retry(ctx, func() (err error) {
		began := time.Now()
		out.Chunk, err = c.fetchOnce(ctx, staleBefore, at, from, to)
		staleBefore = began
		if errors.Is(err, kerr.OffsetOutOfRange) {
			return c.explainOutOfRange(ctx, at, from)
		}
		return err
	})
	if err != nil {
		var moved *startMovedError
		if !errors.As(err, &moved) {
			err = fmt.Errorf("read the %s at offset %d: %w", c.role, from, err)
		}
		return fetchResult{err: err}
	}
	return out
}

// explainOutOfRange finds the cause of OFFSET_OUT_OF_RANGE for an offset that was in range earlier. Either the log start offset has moved
// past the offset, or the log was truncated.
func (c *cluster) explainOutOfRange(ctx context.Context, at partkey.Key, from int64) error {
	start, err := c.offset(ctx, at, logread.Start)
	if err != nil {
		return err
	}
	if start > from {
		return &startMovedError{start}
	}
	end, err := c.offset(ctx, at, logread.HighWatermark)
	if err != nil {
		return err
	}
	return fmt.Errorf("%w: the log ends at %d now: it was truncated while it was read; run it again", kerr.OffsetOutOfRange, end)
}

func (c *cluster) offset(ctx context.Context, at partkey.Key, m logread.OffsetSpec) (int64, error) {
	all, _ := ask.Offsets(ctx, c.cl, m, at.Topic) // only this partition's error matters
	a := all.Of(at.Topic, at.Partition)
	return a.Offset, a.Err
}

func (c *cluster) fetchOnce(ctx context.Context, staleBefore time.Time, at partkey.Key, from, to int64) (logread.Chunk, error) {
	p, _ := c.leaders.Topics(ctx, staleBefore, at.Topic) // p.Leader returns the topic's error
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
	c.onRead(len(got.Records))
	return got, c.throttle(ctx, len(got.Records))
}

// throttle waits as long as the rate limit requires after the caller has read n bytes.
func (c *cluster) throttle(ctx context.Context, n int) error {
	for c.limit != nil && n > 0 {
		m := min(n, c.limit.Burst())
		if err := c.limit.WaitN(ctx, m); err != nil {
			return err
		}
		n -= m
	}
	return nil
}

// listBounds returns the log start offset and the last stable offset of every partition of the topics. It fails only if the whole cluster
// doesn't respond.
func (c *cluster) listBounds(ctx context.Context, topics []string) (starts, ends ask.ListedOffsets, err error) {
	lasting := func(_ partkey.Key, err error) bool { return !ask.Retriable(err) }
	err = c.retry(ctx, func() error {
		starts, ends, _ = ask.Bounds(ctx, c.cl, logread.Stable, topics...)
		return cmp.Or(starts.ErrExcept(lasting), ends.ErrExcept(lasting))
	})
	if len(ends.Topics()) == 0 && ends.ErrExceptRetriable() != nil {
		return starts, ends, fmt.Errorf("offsets of the %s: %w", c.role, cmp.Or(err, ends.ErrExceptRetriable()))
	}
	return starts, ends, nil
}

// cleanupConfig holds a topic's compaction and retention settings on one cluster. The comparison uses them to decide whether the cluster
// may legitimately have deleted a record.
type cleanupConfig struct {
	compact        bool
	retentionMS    int64 // -1 if there is no time limit
	retentionBytes int64 // -1 if there is no size limit
	known          bool  // the configs could be read
	err            error // why the configs could not be read
}

// expired reports whether a record's timestamp is past the topic's retention.ms.
func (c cleanupConfig) expired(timestamp int64) bool {
	return c.known && c.retentionMS >= 0 && time.Now().UnixMilli()-timestamp >= c.retentionMS
}

// mayHaveDeleted reports whether the topic's retention can explain that a record with this timestamp is gone.
func (c cleanupConfig) mayHaveDeleted(timestamp int64) bool {
	if c.expired(timestamp) {
		return true
	}
	return c.known && c.retentionBytes >= 0 // A size limit can delete a record of any age.
}

// deletableOnSource reports whether the source's retention also allows the deletion of a record that the destination has deleted. Brokers
// delete whole segments, so even with equal settings, either cluster may delete a record first.
//
// A size limit can't be checked for a single record. So the source's size limit is accepted as an explanation if the destination's limits
// are no lower than the source's.
func (p *partitionJob) deletableOnSource(timestamp int64) bool {
	src, dst := p.src.configs, p.dst.configs
	if src.expired(timestamp) {
		// The record has expired on the source, which is about to delete it too. Its absence on the destination is acceptable if the
		// destination's own retention can have deleted it.
		return dst.mayHaveDeleted(timestamp)
	}
	if !src.known || !dst.known {
		return false // Without both clusters' configs, the limits can't be compared.
	}

	// The record has not expired on the source, so only a size limit can explain why it is missing. But if the record has expired on the
	// destination, the destination's retention.ms is shorter than the source's, and that is reported as a difference.
	sizeLimited := src.retentionBytes >= 0 && dst.retentionBytes >= src.retentionBytes
	return sizeLimited && !dst.expired(timestamp)
}

func (c *cluster) readCleanupConfigs(ctx context.Context, topics []string) map[string]cleanupConfig {
	out := map[string]cleanupConfig{}
	all, _ := ask.TopicConfigs(ctx, c.cl, topics...) // each topic's result has its own error
	for topic, t := range all {
		x := cleanupConfig{retentionMS: -1, retentionBytes: -1, known: true, compact: t.Compacts()}
		if t.Err != nil {
			x = cleanupConfig{err: fmt.Errorf("configs of topic %s on the %s: %w", topic, c.role, t.Err)}
		} else if t.Deletes() {
			x.retentionMS = t.Int("retention.ms")
			x.retentionBytes = t.Int("retention.bytes")
		}
		out[topic] = x
	}
	return out
}
