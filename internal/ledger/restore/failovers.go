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
	// Span is the range of the log that clients write after the failover. The range begins at the broker's offset Span.PStart, which
	// clients see as Span.VStart. Clients see the broker's leader epochs in this range raised by Span.Bump.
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

// compareFailovers orders the failovers of a partition by age. A later failover can have a lower offset, if the log lost records in a
// leader election. So leader epochs are compared first, and offsets only within one epoch.
func compareFailovers(a, b *Failover) int {
	return cmp.Or(cmp.Compare(a.Leader, b.Leader), cmp.Compare(a.Span.PStart, b.Span.PStart),
		cmp.Compare(a.Span.Bump, b.Span.Bump), cmp.Compare(a.Span.VStart, b.Span.VStart))
}

// isOpenSpanOf reports whether this failover is still in force according to l, the partition's offset mapping. That is so if l still ends
// with the range of offsets that the failover began for clients' writes.
func (s *Failover) isOpenSpanOf(l *epoch.Log) bool {
	o := l.Open()
	return o != nil && o.Kind == epoch.Native && o.PStart == s.Span.PStart && o.VStart == s.Span.VStart && o.Bump == s.Span.Bump
}

// isKnownTo reports whether the offset mapping l is recent enough to include this failover. Each failover raises two numbers that never
// fall, so isKnownTo compares these. One is l.Bump, which the proxy adds to leader epochs. The other is l.MaxEpoch.
//
// A detach may advance the broker's offsets until they equal the clients'. The clients' writes then begin at a higher offset, but l.Bump
// stays the same. So if the bumps are equal, the start offsets in l must be at least the failover's.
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

// put adds the failover s to its partition's list. If the list already has that failover, s replaces it.
func (all Failovers) put(s *Failover) {
	at := partitionID{s.TopicID, s.Partition}
	if i, found := slices.BinarySearchFunc(all[at], s, compareFailovers); found {
		all[at][i] = s
	} else {
		all[at] = slices.Insert(all[at], i, s)
	}
}

// ReadFailovers reads the topic ledger.FailoversTopic, which keeps a backup of each failover's offset mapping in case the ledger is lost.
// The result is empty if the topic doesn't exist, or if the user is not authorised to read it.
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

// checkCurrent checks r, a partition's state from an export of the ledger, against the partition's known failovers. It returns an error if
// the partition has had a failover, a failback or a detach since the export.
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

// pendingWrites holds the records that have yet to be written to ledger.FailoversTopic, by Kafka key. That topic keeps a backup of each
// failover's offset mapping, in case the ledger is lost. A nil value stands for a tombstone.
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
			// The ledger shows that clients' writes after the failover s have ended, as at a failback. So the backup of s gets an end
			// offset. The check isKnownTo rules out that this instance has merely not read that failover from the ledger yet.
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
		// Every failover raises Bump, the number that the proxy adds to leader epochs. So a Bump of 0 means that no failover began this
		// range of the log, as in a partition that was never mirrored. Clients then see the broker's own offsets, and there is nothing to
		// back up.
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

// endsAtSpan reports whether the writes that clients made after this failover end where l.Spans[i] begins. l.Spans divides the partition's
// log into consecutive ranges. i must be the index of the first range that begins at a higher offset than those writes.
func (s *Failover) endsAtSpan(l *epoch.Log, i int) bool {
	switch {
	case i >= len(l.Spans):
		return false // No later range of the log exists.
	case i == 0 || l.Spans[i-1].PStart < s.Span.PStart:
		// No range in l.Spans begins at the offset of this failover, so the failover's own range has been dropped from the list. Range i is
		// the first known range after it.
		return true
	}
	// l.Spans[i-1] begins at this failover's offset, but a later failover may have begun there too. Bump, which the proxy adds to leader
	// epochs, rises with each failover. So l.Spans[i-1] belongs to this failover only if both have the same Bump.
	return l.Spans[i-1].Bump == s.Span.Bump
}

// write produces the pending records to ledger.FailoversTopic, which keeps a backup of each failover's offset mapping. If the topic is
// missing, write creates it with the replication factor rf.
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

// DropFailovers deletes the backups of the given topics' offset mappings from ledger.FailoversTopic. It is for topics whose offsets
// Lockstep no longer translates, as after a detach.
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
