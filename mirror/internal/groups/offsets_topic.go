package groups

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// feed is the state of following the source's offsets topic. Its records serve
// only as hints, and the offsets themselves always come from the coordinator. So
// an aborted transaction or a new record format costs a read at worst.
type feed struct {
	wanted atomic.Bool // this instance mirrors something
	live   atomic.Bool
	gap    atomic.Bool // commits may have been missed, so a sweep is due

	progress progress
}

// hint says that a group has probably committed an offset.
type hint struct {
	key   partkey.Key
	at    int64
	meta  uint64
	reads int       // that did not find it
	after time.Time // the group's unread commits are no older
}

const (
	// hintReads bounds the reads for one hint. A coordinator can show a commit a
	// moment later than its log does.
	hintReads = 3
	// maxHints bounds the hinted groups, and separately those in open transactions.
	maxHints = 100_000
	// feedPause lets commits gather, so that not each costs a fetch.
	feedPause = 50 * time.Millisecond
	// feedWait is how long a broker may hold a Fetch. A partition that has missed it waits that long behind idle
	// ones, which can happen whenever the client begins to read the partition from that broker.
	feedWait = 500 * time.Millisecond
	// maxFeedLag is the backlog of records from which a sweep is quicker than the feed.
	maxFeedLag = 1_000_000
	// shareTopicsKey is the type of Kafka's ShareGroupStatePartitionMetadataKey. Such a record is all that the offsets topic
	// tells of a share group's first offsets in a topic.
	shareTopicsKey = 15
)

var errFeedLags = errors.New("the source's groups commit faster than their commits arrive here")

// Run follows the offsets topic for all syncs, whenever any wants that and it is possible. It returns when ctx has ended.
func (c *Common) Run(ctx context.Context) {
	told, first := "", c.syncs[0]
	for ; ctx.Err() == nil; backoff.Sleep(ctx, pace) {
		if !c.feedWanted() {
			continue
		}
		err := c.consume(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		if code := errorCode(err); code != told {
			told = code
			first.log.Info("the source's offsets topic can't be followed, so its groups are polled",
				"topic", grouprights.OffsetsTopic, "err", err)
		}
		if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, errFeedLags) {
			backoff.Sleep(ctx, first.o.Interval)
		} else {
			backoff.Sleep(ctx, askLimit)
		}
	}
}

func (c *Common) feedWanted() bool {
	return slices.ContainsFunc(c.syncs, func(s *Sync) bool { return s.feed.wanted.Load() })
}

// joinFeed lets the sync hear of the commits from next on.
func (s *Sync) joinFeed(next map[int32]int64) {
	s.mu.Lock()
	s.feed.progress.next = maps.Clone(next)
	s.feed.progress.ends = nil
	s.mu.Unlock()
	s.feed.gap.Store(true)
	s.feed.live.Store(true)
}

func (s *Sync) leaveFeed() {
	s.feed.gap.Store(true) // polling takes long to get to all the commits that a late feed has left
	s.feed.live.Store(false)
}

func (c *Common) consume(ctx context.Context) error {
	// Reading only committed records would stall behind any group's open transaction.
	cl, err := kgo.NewClient(append(slices.Clone(c.source), kgo.KeepControlRecords(), kgo.FetchIsolationLevel(kgo.ReadUncommitted()),
		kgo.FetchMaxBytes(2<<20), kgo.FetchMaxWait(feedWait), kgo.ConsumeResetOffset(kgo.NoResetOffset()), kgo.MetadataMinAge(time.Second),
		kgo.RetryBackoffFn(func(int) time.Duration { return retryPause }))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	if err := grouprights.MayFollow(ctx, cl); err != nil {
		return err
	}
	ends, err := ask.Offsets(ctx, cl, logread.HighWatermark, grouprights.OffsetsTopic)
	if err != nil {
		return err
	}
	from := map[int32]kgo.Offset{}
	for k, end := range ends.Known() {
		from[k.Partition] = kgo.NewOffset().At(end)
	}
	if len(from) == 0 {
		return kerr.UnknownTopicOrPartition
	}
	cl.AddConsumePartitions(map[string]map[int32]kgo.Offset{grouprights.OffsetsTopic: from})
	next := byPartition(ends)
	joined := map[*Sync]openCommits{}
	defer func() {
		for s := range joined {
			s.leaveFeed()
		}
	}()
	for err == nil && ctx.Err() == nil && c.feedWanted() {
		for _, s := range c.syncs {
			switch wanted := s.feed.wanted.Load(); {
			case wanted && joined[s] == nil:
				joined[s] = openCommits{}
				s.joinFeed(next)
			case !wanted && joined[s] != nil:
				delete(joined, s)
				s.leaveFeed()
			}
		}
		wait := askLimit
		if len(joined) < len(c.syncs) { // another may want to join
			wait = retryPause
		}
		pctx, cancel := context.WithTimeout(ctx, wait)
		fetches := cl.PollFetches(pctx)
		cancel()
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			if p.Err != nil && p.Topic != "" { // the poll's own deadline has no topic
				err = p.Err
			}
			if len(p.Records) > 0 && p.HighWatermark-p.Records[0].Offset > maxFeedLag {
				err = errFeedLags
			}
			if len(p.Records) == 0 {
				return
			}
			next[p.Partition] = p.Records[len(p.Records)-1].Offset + 1
			for s, open := range joined {
				s.heed(p.Records, open)
				s.mu.Lock()
				s.feed.progress.next[p.Partition] = next[p.Partition]
				s.mu.Unlock()
			}
		})
		if fetches.NumRecords() < pollBudget {
			backoff.Sleep(ctx, feedPause)
		}
	}
	return err
}

// openCommits are hints that wait for a transaction's marker, by partition of the
// offsets topic and producer id, and by group.
type openCommits map[[2]int64]map[string]hint

// heed turns records of the offsets topic into hints.
func (s *Sync) heed(records []*kgo.Record, open openCommits) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		txn := [2]int64{int64(r.Partition), r.ProducerID}
		if len(open) > maxHints || len(open[txn]) > maxHints || len(s.hints) > maxHints {
			clear(open)
			clear(s.hints)
			s.feed.gap.Store(true)
		}
		waiting, seen := open[txn]
		if r.Attrs.IsControl() {
			if !seen { // the transaction's commits lie before the feed's start, and no read has shown them yet
				s.feed.gap.Store(true)
			}
			for name, h := range waiting {
				s.addHint(name, h)
			}
			delete(open, txn)
			continue
		}
		if r.Attrs.IsTransactional() && !seen {
			open[txn] = nil
		}
		if bytes.HasPrefix(r.Key, []byte{0, shareTopicsKey}) {
			s.feed.gap.Store(true)
		}
		name, h, ok := parseCommit(r.Key, r.Value)
		if !ok {
			continue
		}
		if p := s.find(h.key.Topic, h.key.Partition); p == nil || p.stopped {
			continue
		}
		// Idle consumers repeat their commit every few seconds.
		old, hinted := s.hints[name]
		if s.knows(name, h) && (!hinted || old.key != h.key) {
			continue
		}
		switch g := s.groups[name]; {
		case g == nil && !hinted && !s.o.Match(name):
			continue // Nothing is known of the group so far, and the mirror's configuration doesn't select it.
		case g != nil && g.reason == Denied:
			continue // Lockstep's user may not describe the group on the source, so the OffsetFetch that follows a hint would fail.
		}
		switch {
		case !r.Attrs.IsTransactional():
			s.addHint(name, h)
		case open[txn] == nil:
			open[txn] = map[string]hint{name: h}
		default:
			open[txn][name] = h
		}
	}
}

// addHint replaces a group's hint. mu is held.
func (s *Sync) addHint(name string, h hint) {
	h.after = s.feed.progress.through
	if old, hinted := s.hints[name]; hinted {
		h.after = old.after
	}
	s.hints[name] = h
}

// parseCommit reads a record of the offsets topic. Keys of versions 0 and 1 are
// commits, and the others hold the groups' membership.
func parseCommit(key, value []byte) (group string, h hint, ok bool) {
	if len(key) < 2 || key[0] != 0 || key[1] > 1 {
		return "", h, false // The key doesn't begin with the version 0 or 1.
	}
	var k kmsg.OffsetCommitKey
	if k.ReadFrom(key) != nil {
		return "", h, false
	}

	h = hint{key: partkey.Of(k.Topic, k.Partition), at: -1}
	var v kmsg.OffsetCommitValue
	if v.ReadFrom(value) == nil {
		h.at = v.Offset
		h.meta = metaHash(&v.Metadata)
	}
	return k.Group, h, true
}

// knows reports whether the hinted commit has been read. mu is held.
func (s *Sync) knows(name string, h hint) bool {
	g := s.groups[name]
	p := s.find(h.key.Topic, h.key.Partition)
	if g == nil || p == nil {
		return false
	}
	e := g.entry(p)
	return e != nil && e.read.At == h.at && e.read.meta == h.meta
}

// checkHint drops a group's hint once a read has found it. mu is held.
func (s *Sync) checkHint(name string) {
	h, ok := s.hints[name]
	h.reads++
	if ok && h.reads < hintReads && !s.knows(name, h) {
		s.hints[name] = h
	} else {
		delete(s.hints, name)
	}
}
