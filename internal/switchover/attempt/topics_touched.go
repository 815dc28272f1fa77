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

// readTrackedWrites collects what the instances have reported in this cluster's ledger when they acknowledged the switch state st. The
// result lists the instances, and in the state FENCED also the topics that their clients have written to.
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

// join adds the instances and written topics in o, which come from the other cluster's ledger, to w. If that cluster's instances run an
// earlier release, o is nil. Every topic is then treated as written to.
func (w *trackedWrites) join(o *trackedWrites) {
	if o == nil {
		w.Touched.All = true
		return
	}
	w.Instances = append(w.Instances, o.Instances...)
	w.Touched.Join(o.Touched)
}

// touchedSince returns the topics that clients have written to between the states ARMED and FENCED. If that list may be incomplete, it
// returns nil, and the caller must assume writes to every topic. For example, the list may be incomplete if an instance has started or
// ended between the two states.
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

	// The following fields are set only by findIdleTopics, which runs for the cluster that the clients move to.
	mirror     string
	seq        int64         // the sequence number of the state ARMED
	destTopics *ask.Snapshot // the destination's topics, or nil
	idle       map[string]*idleTopic
}

// findIdleTopics finds the topics that are completely copied in the state ARMED, so that the switch can skip them if no client writes to
// them. The last parameter has the source's log end offsets. The result holds these offsets, the idle topics, and the destination's
// metadata. findIdleTopics must be called after prepareFailovers, because it checks for the commands that prepareFailovers stores.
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

// destinationTopics returns the metadata of the destination's topics, or nil if the request fails. Without the metadata, the switch takes
// the topics from the ledger, and can't verify that the partitions' leaders are unchanged. It then postpones no failover, and does them all
// while the clients wait.
func destinationTopics(ctx context.Context, m *switchover.Mirror) *ask.Snapshot {
	if p, err := ask.All(ctx, m.Destination); err == nil {
		return p
	}
	return nil
}

// refreshDestTopics updates v.destTopics, the destination's metadata from the state ARMED, and returns it. It queries only the topics of
// the given partitions, which may have received records since. Those records may have been copied to a newly elected leader (H31). The
// result is nil if the request fails.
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

// readPreFenceForPeer runs in the state ARMED, for a switch that the other cluster's ledger controls. It reads the source's log end offsets
// and keeps them in memory, so that fewer must be read in the state FENCED. If it fails, or if a different instance handles the state
// FENCED, all offsets are read in that state.
func (s *switchLeader) readPreFenceForPeer(ctx context.Context, m *switchover.Mirror, st ledger.Switch, w skippedPartitions) {
	reading, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	if there, err := s.newEndsReader(m, m.Source, w).get(reading); err == nil {
		s.peerPreFence.Store(s.findIdleTopics(ctx, m, st, there))
	}
}

// touchedTopics finds the names of the topics that clients have written to. The instances report each such topic only as a hash of its name
// or id. For a mirrored topic, that is the id that the proxy shows. touchedTopics searches the given metadata and the ledger, and returns
// the unmatched hashes as its second result.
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
	if len(found) < len(touched) {
		// The remaining hashes may belong to topics of other source clusters, because an instance reports the writes through all its
		// fronts. The ledger has those topics.
		for name := range view.Topics() {
			match(name, ledger.ID{})
		}
	}
	return names, slices.DeleteFunc(slices.Clone(touched), func(h ledger.TopicHash) bool { return found[h] })
}
