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

// offsetsFeed is the state of the consumer that reads the source's __consumer_offsets topic, to learn quickly which groups have committed.
// The topic's records serve only as hints, and the offsets themselves are always fetched from the coordinator. So an aborted transaction or
// a new record format costs at worst an extra fetch.
type offsetsFeed struct {
	wanted  atomic.Bool // this instance mirrors at least one partition
	running atomic.Bool
	gap     atomic.Bool // commits may have been missed, so all groups must be read again
	// sawGroup is set if a selected group has committed since the last sweep began. If it has committed only in other instances'
	// partitions, this instance would otherwise not know of any group until the next sweep.
	sawGroup atomic.Bool

	progress feedProgress
}

// commitHint is a commit that was seen in the source's __consumer_offsets topic. It makes Lockstep fetch the group's offsets from the
// coordinator soon. It is dropped when a fetch returns the commit, or after a few fetches without the commit.
type commitHint struct {
	key   partkey.Key
	at    int64
	meta  uint64
	reads int // how many fetches of the group's offsets did not show this commit
	// a time before all of the group's commits that Lockstep has yet to fetch; the group with the oldest time is fetched first
	after time.Time
}

const (
	// hintReads is the most OffsetFetch requests that Lockstep sends for one commit that it has seen in the source's offsets topic. One
	// request may not be enough, because a commit can appear in the topic a moment before OffsetFetch returns it.
	hintReads = 3
	// maxHints limits the number of groups for which a commit from the offsets topic is remembered. The same limit applies separately to
	// the commits of open transactions.
	maxHints = 100_000
	// feedPause is the pause between two polls of the offsets topic, so that one Fetch returns many commits.
	feedPause = 50 * time.Millisecond
	// feedWait is the maximum wait time in Lockstep's Fetch requests for the offsets topic. It also limits the delay before a newly added
	// partition is read. That partition can join only the next Fetch to its broker, and the current Fetch may be waiting for records.
	feedWait = 500 * time.Millisecond
	// maxFeedLag is the backlog in the offsets topic, in records, above which reading all groups is quicker than catching up.
	maxFeedLag = 1_000_000
	// shareTopicsKey is the record type of Kafka's ShareGroupStatePartitionMetadataKey. Such a record is the only sign in the offsets topic
	// that a share group has got its first offsets in a topic.
	shareTopicsKey = 15
)

var errFeedLags = errors.New("the source's groups commit faster than their commits arrive here")

// Run consumes the source's offsets topic on behalf of the mirror and all its waves. It does so whenever at least one of them needs the
// topic, and the topic can be read. Run returns when ctx has ended.
func (c *SharedClients) Run(ctx context.Context) {
	loggedCode, first := "", c.syncs[0]
	for ; ctx.Err() == nil; backoff.Sleep(ctx, cycleInterval) {
		if !c.feedWanted() {
			continue
		}
		err := c.consume(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		if code := errorCode(err); code != loggedCode {
			loggedCode = code
			first.log.Info("the source's offsets topic can't be followed, so its groups are polled",
				"topic", grouprights.OffsetsTopic, "err", err)
		}
		if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, errFeedLags) {
			backoff.Sleep(ctx, first.o.Interval)
		} else {
			backoff.Sleep(ctx, requestTimeout)
		}
	}
}

func (c *SharedClients) feedWanted() bool {
	return slices.ContainsFunc(c.syncs, func(s *Sync) bool { return s.feed.wanted.Load() })
}

// joinFeed makes the sync receive the commits in the source's offsets topic, beginning at the offsets in next.
func (s *Sync) joinFeed(next map[int32]int64) {
	s.mu.Lock()
	s.feed.progress.next = maps.Clone(next)
	s.feed.progress.ends = nil
	s.mu.Unlock()
	s.feed.gap.Store(true)
	s.feed.running.Store(true)
}

func (s *Sync) leaveFeed() {
	// Lockstep's consumer of the offsets topic may have lagged, and so missed commits. Polling the groups one after another would take long
	// to find those commits. So a read of all the source's groups is scheduled at once.
	s.feed.gap.Store(true)
	s.feed.running.Store(false)
}

func (c *SharedClients) consume(ctx context.Context) error {
	// The consumer reads uncommitted records, because read_committed would stall behind any group's open transaction.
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
		wait := requestTimeout
		if len(joined) < len(c.syncs) {
			// Some waves don't use this consumer yet. A short poll lets them join soon after they need it.
			wait = retryPause
		}
		pctx, cancel := context.WithTimeout(ctx, wait)
		fetches := cl.PollFetches(pctx)
		cancel()
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			if p.Err != nil && p.Topic != "" { // An error without a topic only means that the poll has timed out.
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
				s.addHints(p.Records, open)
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

// openCommits holds the offset commits of open transactions, as seen in the source's __consumer_offsets topic. OffsetFetch doesn't return
// such a commit yet. So Lockstep waits for the transaction's marker, and then fetches the group's offsets from the coordinator. The outer
// key is the partition of the offsets topic and the producer id. The inner key is the group.
type openCommits map[[2]int64]map[string]commitHint

// addHints turns records of the source's offsets topic into hints, which say which groups' offsets to fetch.
func (s *Sync) addHints(records []*kgo.Record, open openCommits) {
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
			if !seen {
				// This marker ends a transaction whose commits came before the point at which Lockstep began to read the topic. Those
				// commits become visible only now, and their groups are unknown. So all groups must be read.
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
		if !s.feed.sawGroup.Load() && s.o.Match(name) {
			s.feed.sawGroup.Store(true)
		}
		if p := s.find(h.key.Topic, h.key.Partition); p == nil || p.lastSyncDone {
			continue
		}
		// A commit that is already known is skipped, because idle consumers repeat their commit every few seconds.
		old, hinted := s.hints[name]
		if s.hasReadCommit(name, h) && (!hinted || old.key != h.key) {
			continue
		}
		switch g := s.groups[name]; {
		case g == nil && !hinted && !s.o.Match(name):
			continue // Nothing is known of the group so far, and the mirror's configuration doesn't select it.
		case g != nil && g.reason == SourceDenied:
			continue // Lockstep's user may not describe the group on the source, so the OffsetFetch that follows a hint would fail.
		}
		switch {
		case !r.Attrs.IsTransactional():
			s.addHint(name, h)
		case open[txn] == nil:
			open[txn] = map[string]commitHint{name: h}
		default:
			open[txn][name] = h
		}
	}
}

// addHint remembers that a group's commit has appeared in the offsets topic, so that the group's offsets are fetched soon. Only the newest
// such commit is kept for each group. The caller must hold mu.
func (s *Sync) addHint(name string, h commitHint) {
	h.after = s.feed.progress.through
	if old, hinted := s.hints[name]; hinted {
		h.after = old.after
	}
	s.hints[name] = h
}

// parseCommit decodes a record of the offsets topic if the record is a commit. Keys of versions 0 and 1 are commits, and other versions
// describe the groups' membership.
func parseCommit(key, value []byte) (group string, h commitHint, ok bool) {
	if len(key) < 2 || key[0] != 0 || key[1] > 1 {
		return "", h, false // The key doesn't begin with the version 0 or 1.
	}
	var k kmsg.OffsetCommitKey
	if k.ReadFrom(key) != nil {
		return "", h, false
	}

	h = commitHint{key: partkey.Of(k.Topic, k.Partition), at: -1}
	var v kmsg.OffsetCommitValue
	if v.ReadFrom(value) == nil {
		h.at = v.Offset
		h.meta = metaHash(&v.Metadata)
	}
	return k.Group, h, true
}

// hasReadCommit reports whether OffsetFetch has already returned the commit h, which was seen in the source's offsets topic. The caller
// must hold mu.
func (s *Sync) hasReadCommit(name string, h commitHint) bool {
	g := s.groups[name]
	p := s.find(h.key.Topic, h.key.Partition)
	if g == nil || p == nil {
		return false
	}
	e := g.entry(p)
	return e != nil && e.read.At == h.at && e.read.meta == h.meta
}

// checkHint is called after a group's offsets were fetched, and decides whether to fetch them again. A commit that was seen in the offsets
// topic (a hint) causes fetches until a response contains that commit. checkHint drops the hint once that has happened, or after hintReads
// fetches. The caller must hold mu.
func (s *Sync) checkHint(name string) {
	h, ok := s.hints[name]
	h.reads++
	if ok && h.reads < hintReads && !s.hasReadCommit(name, h) {
		s.hints[name] = h
	} else {
		delete(s.hints, name)
	}
}
