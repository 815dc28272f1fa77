package restore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Batches that clients write after a failover carry no source offset in their headers. So only the ledger says which offsets and leader
// epochs clients see for these batches (H3). As a backup, each failover is also described in the compacted topic ledger.FailoversTopic.
//
// A description only copies data that is already committed in the ledger. So any instance may write the description, at any later time, and
// a failover never waits for the write.

// failoverFormat is the only format of a Failover so far.
const failoverFormat = 1

// Failover describes one failover of a partition, and is stored outside the ledger so that a lost ledger can be rebuilt. It says how the
// broker's offsets and leader epochs map to those that clients see, for the range of the log that clients write between the failover and
// the next failback.
type Failover struct {
	Format    int       `json:"v"`
	Topic     string    `json:"topic"`
	TopicID   ledger.ID `json:"topicId"`
	Partition int32     `json:"partition"`
	// Span is the range of the log that clients write. It begins at the broker's offset PStart, which clients see as VStart. The proxy adds
	// Bump to the leader epochs of its batches.
	Span   epoch.Span `json:"span"`
	Leader int32      `json:"leader"` // the destination's leader epoch at the failover
	// End is the broker's offset at which the next range of the log begins, as after a failback. It is -1 if there is no next range yet.
	End int64 `json:"end"`
	// Log is the partition's offset mapping, and Lineage is the id of the log's history. Both are stored at the failover, and are replaced
	// at the following failback.
	Log     epoch.Log `json:"log"`
	Lineage string    `json:"lineage"`
}

func (s *Failover) key() string {
	return fmt.Sprintf("%s/%d/%d.%d.%d.%d", s.TopicID, s.Partition, s.Leader, s.Span.PStart, s.Span.Bump, s.Span.VStart)
}

// compareFailovers orders the failovers of a partition by age. It compares leader epochs first, because a log's end offset can fall only
// with a new leader epoch.
func compareFailovers(a, b *Failover) int {
	return cmp.Or(cmp.Compare(a.Leader, b.Leader), cmp.Compare(a.Span.PStart, b.Span.PStart),
		cmp.Compare(a.Span.Bump, b.Span.Bump), cmp.Compare(a.Span.VStart, b.Span.VStart))
}

// isOpenSpanOf reports whether the newest range of the log l is still the range that this failover opened for clients' writes.
func (s *Failover) isOpenSpanOf(l *epoch.Log) bool {
	o := l.Open()
	return o != nil && o.Kind == epoch.Native && o.PStart == s.Span.PStart && o.VStart == s.Span.VStart && o.Bump == s.Span.Bump
}

// isKnownTo reports whether the offset mapping l already reflects this failover. The leader epochs show that: each failover raises l.Bump,
// which the proxy adds to leader epochs, and l.MaxEpoch. Neither ever falls.
//
// A detach may advance the broker's offsets until they equal the clients'. It keeps l.Bump, but moves the start of the failover's range to
// a higher offset.
func (s *Failover) isKnownTo(l *epoch.Log) bool {
	o := l.Open()
	if o != nil && o.Kind == epoch.Native && o.Bump == s.Span.Bump {
		return o.PStart >= s.Span.PStart && o.VStart >= s.Span.VStart
	}
	return o != nil && l.Bump >= s.Span.Bump && l.MaxEpoch >= s.Leader+s.Span.Bump
}

// partitionID identifies a partition by its topic's id and its number.
type partitionID struct {
	topic     ledger.ID
	partition int32
}

// Failovers holds the descriptions of each partition's failovers, oldest first. They are the backup from which a lost ledger is rebuilt.
type Failovers map[partitionID][]*Failover

// Of returns the descriptions of a partition's failovers.
func (all Failovers) Of(topic ledger.ID, partition int32) []*Failover {
	return all[partitionID{topic, partition}]
}

// put adds a description, or replaces an existing description of the same failover.
func (all Failovers) put(s *Failover) {
	at := partitionID{s.TopicID, s.Partition}
	if i, found := slices.BinarySearchFunc(all[at], s, compareFailovers); found {
		all[at][i] = s
	} else {
		all[at] = slices.Insert(all[at], i, s)
	}
}

// ReadFailovers reads all descriptions of failovers from the destination. The result is empty if the topic of the descriptions doesn't
// exist, or if the user is not authorised to read it.
func ReadFailovers(ctx context.Context, cl *kgo.Client) (Failovers, error) {
	all := Failovers{}
	if at := ledger.DescribeTopic(ctx, kadm.NewClient(cl), ledger.FailoversTopic, 0); errors.Is(at.Err, kerr.UnknownTopicOrPartition) {
		return all, nil
	}
	entries, err := latestEntries(ctx, cl, ledger.FailoversTopic)
	if err != nil && !errors.Is(err, kerr.TopicAuthorizationFailed) {
		return nil, err
	}
	for _, e := range slices.Concat(entries...) {
		s := &Failover{}
		switch err := json.Unmarshal(e.Value, s); {
		case s.Format > failoverFormat:
			return nil, fmt.Errorf("the entry %q of topic %s: %w", e.Key, ledger.FailoversTopic, ledger.ErrNewer)
		case err != nil || s.key() != e.Key:
			// The entry is skipped, because its value is not a Failover in JSON, or doesn't match its key.
		case s.Log.Open() != nil && s.Log.Validate() == nil:
			// Log maps the clients' offsets to the broker's. A description can rebuild a partition only if this mapping is consistent and
			// not empty.
			all.put(s)
		}
	}
	return all, nil
}

// checkCurrent returns an error if a failover's description shows that the exported partition state r is out of date.
func (all Failovers) checkCurrent(r *ledger.PartitionState) error {
	for _, s := range all.Of(r.TopicID, r.Partition) {
		switch {
		case !s.isKnownTo(&r.Log):
			return errors.New("it was failed over or levelled after the export")
		case s.isOpenSpanOf(&r.Log) && s.End >= 0:
			return errors.New("it was started after the export")
		}
	}
	return nil
}

// pendingWrites holds the descriptions of failovers that have yet to be written to their backup topic, by Kafka key. A nil value deletes
// the description.
type pendingWrites map[string]*Failover

// update brings the descriptions of a partition's failovers up to date with r, the partition's state in the ledger. It adds each changed
// description to pending.
func (all Failovers) update(r *ledger.PartitionState, pending pendingWrites) {
	l := &r.Log
	open := l.Open()
	described := false
	if open == nil || r.TopicID.IsZero() || ledger.IsDrillTopic(r.Topic) {
		return
	}
	store := func(s Failover) {
		all.put(&s)
		pending[s.key()] = &s
	}
	for _, s := range all.Of(r.TopicID, r.Partition) {
		if s.isOpenSpanOf(l) {
			described = true
		} else if s.End < 0 && s.isKnownTo(l) {
			// The range of the log that began with this failover has ended, so its description gets an end offset. A failover that l
			// doesn't reflect yet is skipped, because r is then older than the description.
			ended := *s
			ended.End = max(open.PStart, s.Span.PStart)
			if i := l.SpanAtP(s.Span.PStart) + 1; s.endsAtSpan(l, i) {
				ended.End = l.Spans[i].PStart
			}
			if open.Kind == epoch.Mirrored {
				ended.Log = *l
				ended.Lineage = r.Lineage
			}
			store(ended)
		}
	}
	if !described && open.Kind == epoch.Native && open.Bump > 0 {
		// Bump is what the proxy adds to leader epochs. If it is 0, clients see the broker's own offsets, and the failover needs no
		// description.
		store(Failover{
			Format:    failoverFormat,
			Topic:     r.Topic,
			TopicID:   r.TopicID,
			Partition: r.Partition,
			Span:      *open,
			Leader:    l.NativeEpoch(),
			End:       -1,
			Log:       *l,
			Lineage:   r.Lineage,
		})
	}
}

// endsAtSpan reports whether the range of the log (span) that this failover opened ends where span i of l begins. Span i must be the first
// span that begins at a higher broker offset than the failover's span.
func (s *Failover) endsAtSpan(l *epoch.Log, i int) bool {
	switch {
	case i >= len(l.Spans):
		return false // No later range of the log exists.
	case i == 0 || l.Spans[i-1].PStart < s.Span.PStart:
		// l no longer lists this failover's range of the log, and no other range begins at the same offset. So range i is the next known
		// range.
		return true
	}
	// Range i-1 of the log begins at the same offset as this failover's range. Each failover raises Bump, which the proxy adds to leader
	// epochs. So if Bump differs, range i-1 belongs to a later failover, and doesn't show where this failover's range ends.
	return l.Spans[i-1].Bump == s.Span.Bump
}

// write stores the pending descriptions of failovers in their backup topic. If the topic is missing, write creates it with the replication
// factor rf.
func (pending pendingWrites) write(ctx context.Context, dest *kgo.Client, rf int) error {
	if len(pending) == 0 {
		return nil
	}
	if err := ledger.EnsureNamed(ctx, kadm.NewClient(dest), ledger.FailoversTopic, rf); err != nil {
		return err
	}
	var records []*kgo.Record
	for key, s := range pending {
		r := &kgo.Record{Topic: ledger.FailoversTopic, Key: []byte(key)}
		records = append(records, r)
		if s != nil {
			var err error
			r.Value, err = json.Marshal(s)
			if err != nil {
				return err
			}
		}
	}
	// Idempotence is turned off, because a duplicate write is harmless, and a write without a producer id can be cancelled at any time.
	opts := append(slices.Clone(dest.Opts()), kgo.DisableIdempotentWrite(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	if err := cl.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return fmt.Errorf("write to topic %s: %w", ledger.FailoversTopic, err)
	}
	return nil
}

// DropFailovers deletes the descriptions of the topics' failovers. It is for topics whose clients now use the brokers' own offsets.
func DropFailovers(ctx context.Context, cl *kgo.Client, topics ...string) error {
	if len(topics) == 0 {
		return nil
	}
	all, err := ReadFailovers(ctx, cl)
	if err != nil {
		return err
	}
	pending := pendingWrites{}
	for at, of := range all {
		if slices.Contains(topics, of[0].Topic) {
			all.drop(at, pending)
		}
	}
	return pending.write(ctx, cl, 0)
}

func (all Failovers) drop(at partitionID, pending pendingWrites) {
	for _, s := range all[at] {
		pending[s.key()] = nil
	}
	delete(all, at)
}
