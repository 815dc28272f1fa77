package rescue

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Origin is what a log doesn't say about its topic.
type Origin struct {
	Mirror  string
	Cluster string    // the source's id, or "" if it doesn't answer
	TopicID ledger.ID // on the source
}

// Rebuilt is the result of reading lost partitions. Nothing is written until [Site.Store].
type Rebuilt struct {
	Outcomes []Outcome
	Records  []*ledger.PartitionState

	released []ledger.Entry
	void     []*Stop // of partitions that get the brokers' offsets
}

// Rebuild reads the log of each lost partition in the topics, from its last described stop on, and makes the records
// that it can prove. A partition that was still mirrored comes back PAUSED, because only a comparison shows that the
// source's topic is still the same.
//
// With asIs it reads nothing, and gives the lost partitions the brokers' offsets. A topic of which nothing else is known
// becomes an ordinary one.
func (s Site) Rebuild(ctx context.Context, topics map[string]Origin, asIs bool) (*Rebuilt, error) {
	out := &Rebuilt{Outcomes: []Outcome{}}
	names := slices.Sorted(maps.Keys(topics))
	if len(names) == 0 {
		return out, nil
	}
	details, err := describe(ctx, s.Client, names...)
	if err != nil {
		return nil, err
	}
	stops, err := ReadStops(ctx, s.Client)
	if err != nil {
		return nil, err
	}
	logs := logsOf(ctx, details)
	by := make([][]*part, len(names))
	for i, name := range names {
		s.View.EachOf(name, func(p *ledger.Partition) {
			if p.Lost() == nil {
				return
			}
			x := &part{Outcome: Outcome{Topic: name, Partition: p.Partition}}
			by[i] = append(by[i], x)
			if int(p.Partition) < len(logs[name]) && ledger.ID(details.Topic(name).ID) == p.Lost().TopicID {
				x.at = logs[name][p.Partition]
				x.stops = stops.Of(p.Lost().TopicID, p.Partition)
			}
		})
	}
	if !asIs {
		err = inParallel(ctx, slices.Concat(by...), func(ctx context.Context, _ int, x *part) error {
			if err := x.read(ctx); err != nil {
				x.Problem = err.Error()
			}
			return ctx.Err()
		})
	}
	for i, name := range names {
		out.add(s.View, by[i], topics[name], asIs)
	}
	return out, err
}

// part is a lost partition.
type part struct {
	Outcome
	at    *physical  // nil if the brokers no longer have it
	log   *epoch.Log // nil if the brokers' offsets are the right ones
	stop  *epoch.Opening
	stops []*Stop // its descriptions, oldest first
}

func (x *part) read(ctx context.Context) (err error) {
	if x.at == nil {
		return errors.New("the brokers no longer have the topic that was lost")
	}
	r := newReplay()
	recoder := protocol.NewRecoder(protocol.DefaultMaxOut)
	if n := len(x.stops); n > 0 {
		r.resume(x.stops[n-1])
	}
	err = x.at.each(ctx, max(x.at.start, r.next), x.at.end, readBytes, func(b protocol.Batch) (err error) {
		h := logread.Header(b)
		var stop *epoch.Opening
		switch {
		case h.Flags&epoch.FlagHidden != 0:
			err = recoder.Records(b, func(rec protocol.RecordView) bool {
				// At a failover, earlier releases wrote a hidden record that says where the copy ended (LMO). Its format V is 1.
				var o epoch.Opening
				readable := json.Unmarshal(rec.Value, &o) == nil && o.V == 1
				if readable && o.Key() == string(rec.Key) && o.LMO == h.V {
					// The value fits the record's key, and the source offset h.V in the batch's header. So this is that record, and
					// not another hidden one, such as the padding of a detach.
					stop = &o
				}
				return false
			})
		case h.VCount == 0 && b.NumRecords() > 0:
			h.VCount, err = protocol.VirtualCount(b)
		}
		h.VCount = max(h.VCount, h.Count)
		if err != nil {
			return err
		}
		return r.add(h, stop)
	})
	if err == nil {
		x.log, err = r.result(x.at.end, x.at.Epoch)
	}
	x.stop = r.stop
	return err
}

// add makes the records of one topic.
func (out *Rebuilt) add(view *ledger.View, parts []*part, from Origin, asIs bool) {
	if len(parts) == 0 {
		return
	}
	// A partition to which Lockstep has never written follows the others.
	var stopped, mirrored bool
	note := func(l *epoch.Log) {
		native := l.Open() != nil && l.Open().Kind == epoch.Native
		stopped = stopped || native
		mirrored = mirrored || !native
	}
	view.EachOf(parts[0].Topic, func(p *ledger.Partition) {
		if p.Record != nil {
			note(p.Log)
		}
	})
	for _, x := range parts {
		if x.log != nil {
			note(x.log)
		}
	}

	stateUnknown := !stopped && !mirrored // No partition tells whether the topic was failed over or still mirrored.
	for _, x := range parts {
		switch {
		case x.Problem != "":
		case asIs && (x.at == nil || stateUnknown):
			// The operator accepts the brokers' offsets, and the partition is gone or nothing is known of its topic. It gets no new
			// ledger entry. The entry that marks it as lost is deleted, so that Lockstep treats it as an ordinary partition.
			out.released = append(out.released, ledger.Entry{Key: ledger.PartitionKey(x.Topic, x.Partition)})
		case x.log == nil && stateUnknown:
			x.Problem = "it holds nothing of Lockstep's, and no other partition tells the topic's state"
		case from.Mirror == "":
			x.Problem = "the configuration doesn't tell the topic's mirror: name that with --mirror"
		default:
			r := x.record(from, stopped)
			out.Records = append(out.Records, r)
			x.State = r.State
		}
		if asIs && x.Problem == "" {
			out.void = append(out.void, x.stops...)
		}
		out.Outcomes = append(out.Outcomes, x.Outcome)
	}
}

func (x *part) record(from Origin, othersStopped bool) *ledger.PartitionState {
	r := &ledger.PartitionState{
		Mirror: from.Mirror, Topic: x.Topic, Partition: x.Partition, TopicID: x.at.TopicID, StateEpoch: 1, State: epoch.StateStopped,
		SourceCluster: from.Cluster, SourceTopicID: from.TopicID,
	}
	if from.Cluster != "" {
		r.Path = []string{from.Cluster}
	}
	switch {
	case x.log == nil && (othersStopped || x.at.end > 0):
		r.Log = *epoch.Adopt(nil, 0)
	case x.log == nil:
		r.State = epoch.StateLogAlignment
		r.Desired = epoch.StateMirroring
		r.Lineage = rand.Text()
		return r
	case x.log.Open().Kind == epoch.Native:
		r.Log = *x.log
		r.Lineage = x.stop.Lineage
		r.Checked = x.log.Open().PEpoch
	default:
		r.Log = *x.log
		r.Lineage = rand.Text()
		r.State = epoch.StatePaused
	}
	// Nobody knows any more whether dead batches lie behind live ones. If the topic is compacted, it is copied again (H1).
	r.Desired = r.State
	r.Plain = true
	return r
}

// Store writes the result of a rebuild. clients says for the mirrors with a front on which side their clients are.
func (s Site) Store(ctx context.Context, r *Rebuilt, clients map[string]epoch.Side) error {
	for mirror, side := range clients {
		if err := s.Writer.Propose(ctx, mirror, ledger.Switch{Switch: epoch.Switch{Seq: 1, Side: side}, By: "ledger rebuild"}); err != nil {
			return fmt.Errorf("mirror %q: %w", mirror, err)
		}
	}
	void := changes{}
	for _, stop := range r.void {
		void[stop.key()] = nil
	}
	if err := void.write(ctx, s.Client, 0); err != nil {
		return err
	}
	entries := slices.Clone(r.released)
	for _, rec := range r.Records {
		if s.View.Partition(rec.Topic, rec.Partition).Lost() == nil {
			return fmt.Errorf("another command has brought %s back meanwhile", partkey.Of(rec.Topic, rec.Partition))
		}
		e, err := ledger.EntryOf(rec)
		if err != nil {
			return err
		}
		entries = append(entries, e)
	}
	return s.Writer.PutEntries(ctx, entries...)
}
