package attempt

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

// A switch reads both clusters in the state ARMED, while the clients are still working. From then on, every instance tracks which topics
// its clients write to, and lists these "touched" topics when it acknowledges FENCED. The switch reads only the touched topics again. If
// there is any doubt about the list, the switch reads all topics again (W36).

// trackedWrites summarises the instances' acknowledgements of one switch state: which instances took part, and which topics their clients
// have written to. A switch uses it to decide which log ends it must read again while clients wait.
type trackedWrites struct {
	Instances []string       `json:"instances"`
	Touched   ledger.Touched `json:"touched"`
}

// readTrackedWrites summarises the instances' acknowledgements of the state st in this cluster's ledger.
func (s *switchLeader) readTrackedWrites(mirror string, st ledger.Switch) *trackedWrites {
	acks := s.awaitedAcks(mirror, false)
	w := &trackedWrites{Instances: slices.Sorted(maps.Keys(acks))}
	for id, ack := range acks {
		w.Touched.All = w.Touched.All || ack.Seq != st.Seq
		if st.Step == epoch.SwitchFenced {
			w.Touched.Join(s.View.Touched(mirror, id, st.Seq))
		}
	}
	return w
}

// join adds o, the summary from the other cluster's ledger, to w. o is nil if it comes from a second Lockstep of an earlier release. Every
// topic is then treated as written to.
func (w *trackedWrites) join(o *trackedWrites) {
	if o == nil {
		w.Touched.All = true
		return
	}
	w.Instances = append(w.Instances, o.Instances...)
	w.Touched.Join(o.Touched)
}

// touchedSince returns the topics that clients have written to between the states ARMED and FENCED. It returns nil if the list is
// uncertain, so that every topic may have been written to. For example, an instance that has started or ended in between has not tracked
// the writes all the time.
func (w *trackedWrites) touchedSince(armed trackedWrites) *ledger.Touched {
	if armed.Touched.All || w.Touched.All || !slices.Equal(armed.Instances, w.Instances) {
		return nil
	}
	return &w.Touched
}

// preFenceEnds holds the log ends and topics that a switch reads in the state ARMED, before clients have to wait. In the state FENCED, the
// switch then has to read only the partitions that may have changed.
type preFenceEnds struct {
	ends ends.Snapshot // the log ends of the cluster that the clients leave

	// The following fields are needed only for the cluster that the clients move to.
	mirror     string
	seq        int64         // the sequence number of the state ARMED
	destTopics *ask.Snapshot // the destination's topics, or nil
	idle       map[string]*idleTopic
}

// findIdleTopics builds a preFenceEnds from the source's log ends, which the parameter there holds. It adds the destination's topics and
// the idle topics. It must be called after the failover commands have been stored in advance.
func (s *switchLeader) findIdleTopics(ctx context.Context, m *switchover.Mirror, st ledger.Switch, there ends.Snapshot) *preFenceEnds {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	v := &preFenceEnds{ends: there, mirror: m.Mirror, seq: st.Seq, idle: map[string]*idleTopic{}}
	var listing sync.WaitGroup
	listing.Go(func() { v.destTopics = destinationTopics(ctx, m) })
	starts := there.Topics.Offsets(ctx, logread.Start, slices.Collect(maps.Keys(there.Of)))
	listing.Wait()
	for name := range there.Topics.Topics {
		if t := v.idleTopic(s.View, name, starts); t != nil {
			v.idle[name] = t
		}
	}
	return v
}

// destinationTopics lists the destination's topics, and returns nil if that fails. The switch then uses the topics in the ledger instead,
// and fails all partitions over before it moves the clients.
func destinationTopics(ctx context.Context, m *switchover.Mirror) *ask.Snapshot {
	if p, err := ask.All(ctx, m.Destination); err == nil {
		return p
	}
	return nil
}

// refreshDestTopics is like destinationTopics, but refreshes only the topics of the partitions that the parameter written lists. The last
// records of those partitions may have been copied to a leader that was elected after v was read (H31).
func (v *preFenceEnds) refreshDestTopics(ctx context.Context, m *switchover.Mirror, written []partkey.Key) *ask.Snapshot {
	names := map[string]bool{}
	for _, k := range written {
		names[k.Topic] = true
	}
	now, err := ask.Topics(ctx, m.Destination, slices.Collect(maps.Keys(names))...)
	if err != nil {
		return nil
	}
	maps.Copy(v.destTopics.Topics, now.Topics)
	return v.destTopics
}

// readPreFenceForPeer reads a preFenceEnds for a switch that a second Lockstep leads. If the reading fails, or if a different instance gets
// the next request, all log ends are read in the state FENCED instead.
func (s *switchLeader) readPreFenceForPeer(ctx context.Context, m *switchover.Mirror, st ledger.Switch, w skippedPartitions) {
	reading, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	if there, err := s.newEndsReader(m, m.Source, w).get(reading); err == nil {
		s.peerPreFence.Store(s.findIdleTopics(ctx, m, st, there))
	}
}

// touchedTopics resolves the hashes of the topics that clients have written to. It returns the names of the topics that it finds in all or
// in the ledger, and the hashes that it can't resolve. A hash may be that of a topic's name or id. For a mirrored topic, clients use the id
// that the proxy shows.
func touchedTopics(touched []ledger.TopicHash, all *ask.Snapshot, view *ledger.View) (names map[string]bool, unlisted []ledger.TopicHash) {
	names = map[string]bool{}
	found := map[ledger.TopicHash]bool{}
	match := func(name string, listed ledger.ID) {
		ids := view.TopicIDs(name)
		for _, known := range [...][]byte{[]byte(name), listed[:], ids.Shown[:], ids.Own[:]} {
			h := ledger.HashTopic(known)
			if _, ok := slices.BinarySearch(touched, h); ok {
				names[name] = true
				found[h] = true
			}
		}
	}
	for name, topic := range all.Topics {
		match(name, ledger.ID(topic.ID))
	}
	if len(found) < len(touched) { // the instances also track writes through the fronts of other sources
		for name := range view.Topics() {
			match(name, ledger.ID{})
		}
	}
	return names, slices.DeleteFunc(slices.Clone(touched), func(h ledger.TopicHash) bool { return found[h] })
}
