package rescue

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

// Clients' batches have no stamps, so only the ledger knows their offsets and epochs (H3). Each native span is therefore
// described once more, in the compacted topic ledger.FailoversTopic. A description copies what the ledger has committed. So
// it is true whoever writes it, and however late, and a failover never waits for it.

// stopFormat is the only format of a Stop so far.
const stopFormat = 1

// Stop describes one native span: the stretch of a log that clients have written between a failover (a stop) and the next failback. A
// span begins at offset PStart at the brokers, which clients see as VStart. Bump is added to its leader epochs for clients.
type Stop struct {
	Format    int        `json:"v"`
	Topic     string     `json:"topic"`
	TopicID   ledger.ID  `json:"topicId"`
	Partition int32      `json:"partition"`
	Span      epoch.Span `json:"span"`
	Leader    int32      `json:"leader"` // the destination's leader epoch when the span began
	// End is the physical offset at which the next span has begun, or -1.
	End int64 `json:"end"`
	// Log and Lineage are those of the stop or, once a start has ended the span, of that start.
	Log     epoch.Log `json:"log"`
	Lineage string    `json:"lineage"`
}

func (s *Stop) key() string {
	return fmt.Sprintf("%s/%d/%d.%d.%d.%d", s.TopicID, s.Partition, s.Leader, s.Span.PStart, s.Span.Bump, s.Span.VStart)
}

// compare orders the stops of a partition by age. A log loses offsets only with a new leader epoch.
func compare(a, b *Stop) int {
	return cmp.Or(cmp.Compare(a.Leader, b.Leader), cmp.Compare(a.Span.PStart, b.Span.PStart),
		cmp.Compare(a.Span.Bump, b.Span.Bump), cmp.Compare(a.Span.VStart, b.Span.VStart))
}

// opens reports whether the span is the log's open one.
func (s *Stop) opens(l *epoch.Log) bool {
	o := l.Open()
	return o != nil && o.Kind == epoch.Native && o.PStart == s.Span.PStart && o.VStart == s.Span.VStart && o.Bump == s.Span.Bump
}

// precedes reports whether a log has had the span. Its bump and its highest epoch never fall. Each stop raises both, and
// levelling moves the span up instead.
func (s *Stop) precedes(l *epoch.Log) bool {
	o := l.Open()
	if o != nil && o.Kind == epoch.Native && o.Bump == s.Span.Bump {
		return o.PStart >= s.Span.PStart && o.VStart >= s.Span.VStart
	}
	return o != nil && l.Bump >= s.Span.Bump && l.MaxEpoch >= s.Leader+s.Span.Bump
}

type place struct {
	topic     ledger.ID
	partition int32
}

// Stops holds the descriptions of each partition, oldest first.
type Stops map[place][]*Stop

// Of returns a partition's descriptions.
func (all Stops) Of(topic ledger.ID, partition int32) []*Stop { return all[place{topic, partition}] }

// put adds a description, or replaces the one of the same span.
func (all Stops) put(s *Stop) {
	at := place{s.TopicID, s.Partition}
	if i, found := slices.BinarySearchFunc(all[at], s, compare); found {
		all[at][i] = s
	} else {
		all[at] = slices.Insert(all[at], i, s)
	}
}

// ReadStops returns the destination's descriptions. There are none if their topic is missing or hidden from the user.
func ReadStops(ctx context.Context, cl *kgo.Client) (Stops, error) {
	all := Stops{}
	if at := ledger.DescribeTopic(ctx, kadm.NewClient(cl), ledger.FailoversTopic, 0); errors.Is(at.Err, kerr.UnknownTopicOrPartition) {
		return all, nil
	}
	entries, err := latest(ctx, cl, ledger.FailoversTopic)
	if err != nil && !errors.Is(err, kerr.TopicAuthorizationFailed) {
		return nil, err
	}
	for _, e := range slices.Concat(entries...) {
		s := &Stop{}
		switch err := json.Unmarshal(e.Value, s); {
		case s.Format > stopFormat:
			return nil, fmt.Errorf("the entry %q of topic %s: %w", e.Key, ledger.FailoversTopic, ledger.ErrNewer)
		case err != nil || s.key() != e.Key:
			// The entry is skipped, because it is no Stop in JSON, or not the one that its key names.
		case s.Log.Open() != nil && s.Log.Validate() == nil:
			// Log maps the clients' offsets to the brokers'. A description can rebuild a partition only if that has a span and is
			// consistent.
			all.put(s)
		}
	}
	return all, nil
}

// outdate fails if a description shows that the partition has gone on from the record.
func (all Stops) outdate(r *ledger.PartitionState) error {
	for _, s := range all.Of(r.TopicID, r.Partition) {
		switch {
		case !s.precedes(&r.Log):
			return errors.New("it was failed over or levelled after the export")
		case s.opens(&r.Log) && s.End >= 0:
			return errors.New("it was started after the export")
		}
	}
	return nil
}

// changes holds the descriptions that are still to be written, by key. nil deletes one.
type changes map[string]*Stop

// follow brings a partition's descriptions up to its record.
func (all Stops) follow(r *ledger.PartitionState, due changes) {
	l := &r.Log
	open := l.Open()
	described := false
	if open == nil || r.TopicID.IsZero() || ledger.IsDrillTopic(r.Topic) {
		return
	}
	note := func(s Stop) {
		all.put(&s)
		due[s.key()] = &s
	}
	for _, s := range all.Of(r.TopicID, r.Partition) {
		if s.opens(l) {
			described = true
		} else if s.End < 0 && s.precedes(l) { // otherwise the record is the older one
			ended := *s
			ended.End = max(open.PStart, s.Span.PStart)
			if i := l.SpanAtP(s.Span.PStart) + 1; s.endsAtSpan(l, i) {
				ended.End = l.Spans[i].PStart
			}
			if open.Kind == epoch.Mirrored {
				ended.Log = *l
				ended.Lineage = r.Lineage
			}
			note(ended)
		}
	}
	if !described && open.Kind == epoch.Native && open.Bump > 0 { // without a bump, the brokers' offsets are the right ones
		note(Stop{
			Format:    stopFormat,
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

// endsAtSpan reports whether the described span has ended where span i of l begins. That is the first span with a higher
// physical start.
func (s *Stop) endsAtSpan(l *epoch.Log, i int) bool {
	switch {
	case i >= len(l.Spans):
		return false // No span begins above the described one.
	case i == 0 || l.Spans[i-1].PStart < s.Span.PStart:
		// The log has dropped the described span, and no other begins at its offset, so span i is the next one that is known.
		return true
	}
	// Span i-1 begins at the described offset. Each failover raises the bump, so with another bump it is a later failover's span,
	// whose end says nothing about the described one.
	return l.Spans[i-1].Bump == s.Span.Bump
}

// write stores the changes, and creates their topic with the replication factor rf if it is missing.
func (due changes) write(ctx context.Context, dest *kgo.Client, rf int) error {
	if len(due) == 0 {
		return nil
	}
	if err := ledger.EnsureNamed(ctx, kadm.NewClient(dest), ledger.FailoversTopic, rf); err != nil {
		return err
	}
	var records []*kgo.Record
	for key, s := range due {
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
	// A write may land twice, and without a producer id it can be given up at any time.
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

// DropStops deletes the descriptions of topics whose clients have gone over to the brokers' offsets.
func DropStops(ctx context.Context, cl *kgo.Client, topics ...string) error {
	if len(topics) == 0 {
		return nil
	}
	all, err := ReadStops(ctx, cl)
	if err != nil {
		return err
	}
	due := changes{}
	for at, of := range all {
		if slices.Contains(topics, of[0].Topic) {
			all.drop(at, due)
		}
	}
	return due.write(ctx, cl, 0)
}

func (all Stops) drop(at place, due changes) {
	for _, s := range all[at] {
		due[s.key()] = nil
	}
	delete(all, at)
}
