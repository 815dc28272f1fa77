package gates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
)

func (s *survey) index() {
	s.entries = map[string]*ledger.Partition{}
	s.refused = map[string]string{}
	s.retired = map[string]bool{}
	s.retried = map[string]bool{}
	for _, p := range s.parts {
		s.entries[partitionName(p.Topic, p.Partition)] = p
	}
	for _, t := range s.Topics {
		// Such an error may be over, and stops no partition that runs. Each partition's own state says how it fares.
		if t.Mirror == s.Mirror && t.Passing {
			s.retried[t.Topic] = true
			continue
		}
		// A deletion is judged by its note, for which a switch waits. Any instance refuses a replaced topic at once, but only its
		// owner writes the note, so that refusal must not count here.
		if t.Mirror == s.Mirror && t.State == string(epoch.StateFailed) && !t.Replaced {
			s.refused[t.Topic] = t.Text
		}
		if t.Mirror == s.Mirror && t.Reason == "destination_topic_deleted" {
			s.refused[t.Topic] = t.Text
			s.retired[t.Topic] = true
		}
	}
}

// arriving reports whether a partition of the source is so new that the mirror has yet to set it up. Such partitions never run out where
// clients make topics all the time, so they don't block a switch, which sets them up while clients wait.
func (s *survey) arriving(topic string, partition int32) bool {
	p := s.entries[partitionName(topic, partition)]
	if s.refused[topic] != "" || p == nil {
		return s.refused[topic] == "" && !s.retried[topic] && !s.undecided(topic)
	}
	r := p.Record
	if s.outlived(r) { // the switch would take in the earlier topic of that name
		return false
	}

	// r is the partition's entry in the ledger. The partition is still new in its first state, LOG_ALIGNMENT, unless it has an error, or
	// somebody has given it a command such as a failback. Lineage is the id that Lockstep gives to a log which it begins itself. A log
	// without one had records before it was mirrored, which may have to be cut, so it does not count as new.
	aligningAsCopy := r != nil && r.State == epoch.StateLogAlignment && r.Lineage != ""
	return aligningAsCopy && r.Error == "" && p.Command == nil
}

// undecided reports whether the mirror has yet to find out if it may copy into a topic that the destination already has. Unfenced says that
// clients have left the destination without a planned switch. Such a topic may then have records that the source lacks, and need an
// operator's failback. A switch would learn that only while clients wait.
func (s *survey) undecided(topic string) bool {
	judged := slices.ContainsFunc(s.Topics, func(t control.Topic) bool { return t.Mirror == s.Mirror && t.Topic == topic })
	if !s.Unfenced || judged {
		return false // Clients have left no such records, or the mirror's status already says what it makes of the topic.
	}

	// The destination has the topic, but the ledger has no entry for it yet.
	return s.entries[partitionName(topic, 0)] == nil && s.dst.meta.Topics.Has(topic)
}

// outlived reports whether a partition has failed because the source has deleted its topic, or is about to because the name is in use
// again. The mirror notices that when it next lists the topics, and the gates then warn of it. r is the partition's entry in the ledger, or
// nil if that can't be read.
func (s *survey) outlived(r *ledger.PartitionState) bool {
	switch {
	case r == nil || r.State == epoch.StateStopped:
		return false // Nothing is known of it, or it has failed over and no longer depends on the source.
	case s.refused[r.Topic] != "":
		return false // The mirror refuses the topic for another reason.
	case r.SourceCluster != s.src.meta.Cluster:
		return false // It is a copy from another cluster, so this source's topics say nothing about it.
	}

	there, listed := s.src.meta.Topics[r.Topic]
	id := ledger.ID(there.ID)
	if !listed && r.State == epoch.StateFailed {
		return true // The source has deleted the topic.
	}

	// Another id shows that the name is in use again. Kafka has no ids before 2.8.
	return !id.IsZero() && !r.SourceTopicID.IsZero() && id != r.SourceTopicID
}

// mostArriving bounds the partitions that clients wait for while they are set up. After a switch, all are new to the way back.
const mostArriving = 100

// withoutThem is the remedy for partitions that can't follow a switch.
const withoutThem = "add --force to switch without the missing records of such partitions"

func (s *survey) partitions(_ context.Context, f *findings) {
	troubled := map[trouble][]string{}
	topics := map[trouble][]string{}
	var arriving []string
	note := func(topic string, partition int32, t trouble) {
		switch {
		case s.arriving(topic, partition):
			arriving = append(arriving, partitionName(topic, partition))
		case t.state != "":
			troubled[t] = append(troubled[t], partitionName(topic, partition))
			topics[t] = append(topics[t], topic)
		}
	}
	for _, p := range s.parts {
		note(p.Topic, p.Partition, s.trouble(p))
	}
	all := len(s.parts)
	unconsented := map[string]bool{}
	for _, t := range s.Topics {
		if t.Mirror == s.Mirror && t.Reason == "needs_failback" {
			unconsented[t.Topic] = true
		}
	}
	s.src.meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
		if s.entries[partitionName(p.Topic, p.Partition)] == nil && !s.src.meta.Topics[p.Topic].IsInternal && s.Topic(p.Topic) {
			all++
			t := trouble{state: refusedState, bad: true}
			if s.retired[p.Topic] {
				t = trouble{state: "not mirrored since the failed-over copy was deleted", verb: "failback", bad: true}
			} else if unconsented[p.Topic] {
				t = trouble{state: awaitsFailback, bad: true}
			} else if s.retried[p.Topic] || s.undecided(p.Topic) {
				t = trouble{state: "being set up", passes: true}
			}
			note(p.Topic, p.Partition, t)
		}
	})
	f.well = fmt.Sprintf("every partition is MIRRORING (%d in all)", all)
	if len(arriving) > 0 {
		f.well = fmt.Sprintf("the switch takes in %s; all others are MIRRORING (%d in all)", plural.Of(len(arriving), "new partition"), all)
	}

	// The gate says "not yet" if clients would wait for too many new partitions. It also does if the ledger has no partition of the mirror
	// (s.parts), because nothing shows then that the mirror works.
	allAreNew := len(arriving) > 0 && len(s.parts) == 0
	if len(arriving) > mostArriving || allAreNew {
		troubled[trouble{state: "being set up", passes: true}] = arriving
	}
	for _, t := range slices.SortedFunc(maps.Keys(troubled), func(a, b trouble) int { return cmp.Compare(a.state, b.state) }) {
		remedy := f.waitFor(&s.progress, troubled[t])
		switch {
		case t.bad && t.verb == "":
			remedy = "ask " + s.command(f, "describe") + " why"
		case t.verb != "" && !t.bad && len(troubled[t]) == len(s.parts):
			remedy = "run " + s.command(f, t.verb+" --all")
		case t.verb != "": // --all is refused while other topics are in another state
			names := slices.Compact(topics[t])
			remedy = "run " + s.command(f, t.verb, names[:min(len(names), 10)]...)
		}
		if t.bad {
			f.bad = append(f.bad, troubled[t]...)
			remedy = remedy + ", or " + withoutThem
		}
		if t.state == awaitsFailback { // a forced switch would leave behind all that clients have written since the failover
			remedy = "run " + s.command(f, "failback --all")
		}
		no := f.no
		if t.passes && s.progress.StoodStill(troubled[t]) == "" {
			no = f.notYet
		}
		no(someThat("partition", troubled[t], "is", "are")+" "+t.state, remedy)
	}
	s.deletedTopics(f)
	s.grownHere(f)
	if all == 0 && len(s.orphans) == 0 && len(s.Config.Waves) == 0 {
		f.no("the mirror has no topic", "correct topics.include, or "+f.askCheck())
	}
}

// grownHere finds copies that have got partitions at the destination's brokers, which the next sync would refuse. Clients
// would send their keys to other partitions after the switch.
func (s *survey) grownHere(f *findings) {
	for _, p := range s.parts {
		there := s.src.meta.Topics[p.Topic]
		here := s.dst.meta.Topics[p.Topic]
		switch {
		case p.Partition != 0 || p.Record == nil:
			continue // Each topic is checked once, by the ledger's entry for its partition 0.
		case p.Record.SourceTopicID != ledger.ID(there.ID):
			continue // The source no longer has the topic that was copied.
		case s.refused[p.Topic] != "":
			continue // The mirror refuses the topic already, and the gate says so.
		}

		if n, m := len(here.Partitions), len(there.Partitions); m > 0 && n > m {
			f.no(fmt.Sprintf("topic %s has %d partitions on the destination but %d on the source", p.Topic, n, m),
				"add partitions on the source, or delete the destination's topic")
		}
	}
}

// trouble is what a partition is instead of MIRRORING. The zero value means that it is well.
type trouble struct {
	state  string
	verb   string // mends it
	bad    bool   // it needs a repair
	passes bool   // it ends by itself
}

func (s *survey) trouble(p *ledger.Partition) trouble {
	r := p.Record
	switch {
	case r == nil:
		return trouble{state: "unreadable in the ledger", bad: true}
	case s.outlived(r):
		return trouble{state: "of a topic that the source has just deleted", passes: true}
	case r.State == epoch.StateFailed:
		return trouble{state: "FAILED", bad: true}
	case p.Pending():
		return trouble{state: "about to follow a command", passes: true}
	case r.State == epoch.StateStopped && !s.src.meta.Topics.Has(p.Topic):
		return trouble{} // the source has deleted it, so nothing is left to mirror
	case r.State == epoch.StateStopped && s.startsAgain(p, r):
		return trouble{state: "about to start again", passes: true}
	case r.State == epoch.StateStopped:
		return trouble{state: "STOPPED", verb: "failback"}
	case s.refused[p.Topic] != "":
		return trouble{state: refusedState, bad: true}
	case r.State == epoch.StatePaused:
		return trouble{state: "PAUSED", verb: "resume"}
	case r.State != epoch.StateMirroring && r.State != epoch.StateEpochFencing:
		return trouble{state: "in " + string(r.State), passes: true}
	case r.Shadow != nil:
		return trouble{state: "being rebuilt", passes: true}
	}
	return trouble{}
}

// startsAgain reports whether a STOPPED partition will be mirrored again without a further command, so that the gate need not advise a
// failback. r is its entry in the ledger.
func (s *survey) startsAgain(p *ledger.Partition, r *ledger.PartitionState) bool {
	if r.Desired == epoch.StateMirroring {
		return true // The instance that copies it has accepted a failback.
	}

	// Restarts is true if a switch has failed the partition over, and the clients are on the source with all its records, as after a switch
	// that was given up. Lockstep then starts the failback itself. Error says why the last one was refused.
	return s.Restarts != nil && s.Restarts(p) && r.Error == ""
}

const (
	refusedState   = "in a topic that can't be mirrored"
	awaitsFailback = "not mirrored until a failback"
)

const (
	// nearOffsets is about what one fetch of a partition brings.
	nearOffsets = 10_000
	// A mirror that has not reached the end for keepsUpWithin will hardly do so during a pause.
	keepsUpWithin = time.Minute
	// checkpointLife covers two of the checkpoints that the owner of a moving partition writes every 5 s.
	checkpointLife = 12 * time.Second
)

// stableEnds returns the source's last stable offsets, beyond which nothing can be mirrored.
func (s *survey) stableEnds(ctx context.Context) (ask.Listed, error) {
	return s.src.stable.Get(ctx, func() (ask.Listed, error) {
		topics := slices.DeleteFunc(s.src.meta.Topics.Names(), func(t string) bool { return !s.Topic(t) })
		ends, _ := ask.Offsets(ctx, s.src.cl, logread.Stable, topics...)
		return ends, ends.ErrBut(func(k partkey.Key, err error) bool {
			_, refused := errors.AsType[*kerr.Error](err)
			return refused && ask.Passing(err) && s.arriving(k.Topic, k.Partition)
		})
	})
}

func (s *survey) lag(ctx context.Context, f *findings) {
	ends, err := s.stableEnds(ctx)
	if err != nil {
		f.no(fmt.Sprintf("the source does not tell its ends (%v)", err), f.askCheck())
		return
	}
	var total int64
	var far, unknown []string
	keepsUp, basis := true, tail
	for _, p := range s.parts {
		end := ends.Of(p.Topic, p.Partition)
		if end.Err != nil || p.Record == nil {
			continue
		}
		if aligning(p) {
			unknown = append(unknown, partitionName(p.Topic, p.Partition))
			continue
		}
		n, by := behind(p, end.Offset)
		if n > 0 || by == checkpoint { // a bound of 0 is exact
			basis = max(basis, by)
		}
		total += n
		if n > nearOffsets {
			far = append(far, partitionName(p.Topic, p.Partition))
			keepsUp = keepsUp && p.Checkpoint != nil && time.Since(p.Checkpoint.CaughtUp) < keepsUpWithin
		}
	}
	for k, end := range ends.Known() {
		if name := partitionName(k.Topic, k.Partition); s.entries[name] == nil && s.arriving(k.Topic, k.Partition) {
			total += end
			if end > nearOffsets {
				far = append(far, name)
				keepsUp = false
			}
		}
	}
	f.Behind = total
	f.well = basis.words(total)
	if len(unknown) > 0 {
		f.notYet("it is not known yet how far the mirror is behind on "+some("partition", unknown), f.waitFor(&s.progress, unknown))
		return
	}
	s.backlog(f, far, keepsUp)
}

// aligning reports whether a partition has a log of its own, and has yet to find out how much of it equals the source's.
func aligning(p *ledger.Partition) bool {
	open := p.Record.Log.Open()
	return p.Record.State == epoch.StateLogAlignment && open != nil && open.Kind == epoch.Native
}

// lagBasis says where a partition's position comes from, the most exact first.
type lagBasis uint8

const (
	tail lagBasis = iota // this instance copies it
	checkpoint
	spanStart // its owner has stored no checkpoint since it began to copy
)

func (b lagBasis) words(offsets int64) string {
	amount := plural.Of(offsets, "offset")
	switch b {
	case tail:
		return "the mirror is " + amount + " behind"
	case checkpoint:
		return "the mirror is " + amount + " behind, going by its checkpoints"
	}
	return "the mirror is at most " + amount + " behind, going by where its copying began"
}

// behind returns a partition's distance from the source's end.
func behind(p *ledger.Partition, end int64) (offsets int64, _ lagBasis) {
	if t := p.Tail(); t.Known {
		return max(end-t.Position, 0), tail
	}
	cp := p.Checkpoint
	if cp == nil || cp.Lineage != p.Record.Lineage || cp.StateEpoch < p.Record.CutAt {
		return max(end-copiedAtLeast(&p.Record.Log), 0), spanStart
	}
	// An old position and a new end would make every busy partition look late.
	if cp.SourceEnd >= 0 && p.Record.State == epoch.StateMirroring && time.Since(cp.At) < checkpointLife {
		end = min(end, cp.SourceEnd)
	}
	return max(end-cp.Position, 0), checkpoint
}

// copiedAtLeast counts the records that a log has kept from before the mirror took it over, as after a switch.
func copiedAtLeast(l *epoch.Log) int64 {
	open := l.Open()
	if open == nil {
		return l.Start
	}
	return max(l.Start, open.VStart)
}

// otherTopics is about those that the switch doesn't move. It only warns of the ones that no mirror selects, because a source may serve
// clients that never come through the front.
func (s *survey) otherTopics(ctx context.Context, f *findings) {
	f.well = "the mirror selects every topic that the source shows to Lockstep, except those of Kafka, its vendors and Lockstep"
	found := s.Others(ctx, s.src.meta.Topics)
	for _, x := range found.Findings() {
		switch x.Kind {
		case completeness.Unread:
			f.notYet(x.Cause, f.askCheck())
		case completeness.Denied:
			f.warn(x.Cause, "grant that user Describe, DescribeConfigs and Read on it, "+
				"or list it in topics.exclude if no client of the front needs it")
		default:
			f.no(x.Cause, x.Before+", or add --force to leave them behind")
		}
	}
	if len(found.Of(completeness.Unseen)) > 0 {
		const what = "whether the source hides topics from Lockstep's user"
		f.notKnown(what, "it is not known "+what+", because not all its brokers have listed their log directories",
			"grant that user Describe on the source cluster, and check again when all brokers run")
	}
	if left := found.Topics(completeness.LeftOut); len(left) > 0 {
		f.warn("the switch leaves "+some("topic", left)+" behind on the source",
			"select every topic that clients of the front use with topics.include and topics.exclude")
	}
}

func (s *survey) topicIDs(_ context.Context, f *findings) {
	f.well = "no topic changes its id"
	var changing []string
	for _, p := range s.parts {
		source := ledger.ID(s.src.meta.Topics[p.Topic].ID)
		here := s.Ledger.TopicIDs(p.Topic)
		switch {
		case source.IsZero():
			// The source lacks the topic, or has no topic ids.
		case s.arriving(p.Topic, p.Partition) || s.outlived(p.Record):
			// The ledger has no id yet for the topic that the source has now, because that is new, or has replaced a deleted one.
		case source != cmp.Or(here.Shown, here.Own):
			// Clients see the id that Lockstep shows for the copy, or else the destination's own, and that is not the source's.
			changing = append(changing, p.Topic)
		}
	}
	if len(changing) > 0 {
		f.no("clients would see another id for "+some("topic", changing)+", from which franz-go does not recover",
			"set the mirror's topics.source_ids to all")
	}
}
