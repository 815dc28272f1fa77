package restore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// lossCheckNote holds the confirmation that the cluster was searched for mirrored topics that the ledger lacks.
var lossCheckNote = ledger.Declare[lossCheck]("survey", ledger.PerLedger, "0aff384")

const ledgerNoteID = "ledger"

// lossCheck is the ledger entry which confirms that Lockstep has searched the cluster for mirrored partitions that the ledger lacks. Such
// partitions exist if an earlier ledger was lost. The search marks them in the ledger, so that the proxy refuses requests for them. With
// this entry, Lockstep need not repeat the search when it restarts.
type lossCheck struct {
	// Marks holds the end offsets of the ledger topic, taken after the search had written its results there. The ledger has many
	// partitions, so an instance may read the lossCheck before those results. The instance must therefore read on up to these offsets.
	Marks [ledger.Partitions]int64 `json:"marks"`
	// Deleted is the sum of the log start offsets of the ledger's partitions. It grows only if retention or DeleteRecords removes entries.
	Deleted int64 `json:"deleted"`
}

// MarkLost finds the partitions that had a state in an earlier ledger and have none in this ledger. It writes a ledger entry for each,
// which says that the state is lost, and returns their topics. The search runs once for each new ledger. It is repeated if entries were
// deleted from the ledger, if the search's stored result is unreadable, or if remembered is not empty. remembered holds the entries of the
// earlier ledger, if this process has read that ledger.
//
// safe is a callback. MarkLost calls it as soon as the proxy may serve clients from s.View, the instance's copy of the ledger. If MarkLost
// fails before then, safe is not called.
func (s Destination) MarkLost(ctx context.Context, remembered []ledger.Entry, safe func()) (lost []string, err error) {
	if err := s.View.WaitForAll(ctx, [ledger.Partitions]int64{}); err != nil {
		return nil, err
	}
	_, deleted, err := s.ledgerEnds(ctx)
	if err != nil {
		return nil, err
	}
	last, err := lossCheckNote.Get(s.View, ledgerNoteID)
	switch inUse := slices.ContainsFunc(s.View.All(), func(p *ledger.Partition) bool { return p.Record != nil }); {
	case len(remembered) > 0, err != nil:
	case last != nil && last.Deleted == deleted:
		err = s.View.WaitForAll(ctx, last.Marks)
		if err == nil {
			safe()
		}
		return nil, err
	case inUse && deleted == 0 && moveNote.Find(s.View, ledgerNoteID) == nil:
		// The ledger already holds partitions' states, and nothing was deleted from it. So it only lacks the result of a search because an
		// earlier release created it. An upgrade must not make clients wait for the search.
		safe()
	}
	found, err := findLost(ctx, s.Client, s.View, remembered)
	if err != nil {
		return nil, err
	}
	next := lossCheck{Deleted: deleted}
	if len(found) > 0 {
		lost, err = s.markPartitions(ctx, found)
		if err != nil {
			return nil, err
		}
		next.Marks, _, err = s.ledgerEnds(ctx)
		if err != nil {
			return lost, err
		}
	}
	safe()
	return lost, s.Writer.PutNotes(ctx, lossCheckNote.New(ledgerNoteID, next))
}

// ledgerEnds returns the end offsets of the ledger's partitions, and the sum of their log start offsets.
func (s Destination) ledgerEnds(ctx context.Context) (ends [ledger.Partitions]int64, deleted int64, err error) {
	name := s.View.Name()
	topics, err := describeTopics(ctx, s.Client, name)
	if err != nil {
		return ends, 0, err
	}
	logs := logsOf(ctx, topics)[name]
	if len(logs) != len(ends) {
		return ends, 0, fmt.Errorf("look up topic %s: %w", name, kerr.UnknownTopicOrPartition)
	}
	for n, l := range logs {
		if l.err != nil {
			return ends, 0, fmt.Errorf("list the offsets of topic %s: %w", name, l.err)
		}
		ends[n] = l.end
		deleted += l.start
	}
	return ends, deleted, nil
}

func (s Destination) markPartitions(ctx context.Context, found []*brokerLog) (topics []string, err error) {
	// A partition may look lost only because another instance has just begun to mirror it. That instance stores the partition's state
	// before it writes any batch. So the ledger is read to its end, and partitions that now have an entry are skipped.
	ends, _, err := s.ledgerEnds(ctx)
	if err == nil {
		err = s.View.WaitForAll(ctx, ends)
	}
	if err != nil {
		return nil, err
	}
	var entries []ledger.Entry
	for _, l := range found {
		if s.View.Partition(l.Topic, l.Partition) == nil {
			entries = append(entries, (&ledger.LostError{TopicID: l.TopicID}).Entry(l.Topic, l.Partition))
			topics = append(topics, l.Topic)
		}
	}
	return slices.Compact(topics), s.Writer.PutEntries(ctx, entries...)
}

// Lost returns the mirrored topics whose states have disappeared from the ledger. It includes those that Lockstep will only detect when it
// next starts. Lost changes nothing. view is nil if the destination has no ledger.
func Lost(ctx context.Context, cl *kgo.Client, view *ledger.View) (topics []string, err error) {
	if view == nil {
		view = ledger.NewView(ledger.ViewOptions{})
	}
	if last, _ := lossCheckNote.Get(view, ledgerNoteID); last == nil { // An unreadable note counts as missing.
		var found []*brokerLog
		found, err = findLost(ctx, cl, view, nil)
		for _, l := range found {
			topics = append(topics, l.Topic)
		}
	}
	view.Each(func(p *ledger.Partition) {
		if p.Lost() != nil {
			topics = append(topics, p.Topic)
		}
	})
	slices.Sort(topics)
	return slices.Compact(topics), err
}

// To find out whether a partition was mirrored, findLost reads a few of its batches. At first it reads only the two ends of the log
// (fewPlaces). But mirrored batches may also lie between records that clients wrote. So if the first pass finds any mirrored partition that
// the ledger lacks, a second pass reads at manyPlaces offsets.
const fewPlaces, manyPlaces = 2, 16

// findLost returns the partitions that were mirrored but have no entry in the ledger, sorted by topic. There are four signs that a
// partition was mirrored:
//   - A batch's header contains a source offset (a stamp).
//   - ledger.FailoversTopic, which is a separate topic from the ledger, has a backup of the partition's failover.
//   - A group has committed a leader epoch far above the broker's. Only a failover raises the epochs that clients see so far.
//   - This process remembers the partition's entry from the earlier ledger.
func findLost(ctx context.Context, cl *kgo.Client, view *ledger.View, remembered []ledger.Entry) (found []*brokerLog, err error) {
	all, err := describeTopics(ctx, cl)
	if err != nil {
		return nil, err
	}
	topics := all.Topics
	maps.DeleteFunc(topics, func(name string, t kadm.TopicDetail) bool {
		known := 0
		view.EachOf(name, func(*ledger.Partition) { known++ })
		if t.IsInternal || ledger.IsLedgerTopic(name) || strings.HasPrefix(name, "__lockstep") {
			return true // Kafka's and Lockstep's own topics are not searched.
		}
		return known >= len(t.Partitions) // A topic is not searched either if the ledger has an entry for each of its partitions.
	})
	if len(topics) == 0 {
		return nil, nil
	}
	wasMirrored, err := topicsWithRaisedEpochs(ctx, cl, topics)
	if err != nil {
		return nil, err
	}
	failovers, err := ReadFailovers(ctx, cl)
	if err != nil {
		return nil, err
	}
	for _, of := range failovers {
		if t := of[0]; t.TopicID == ledger.ID(topics[t.Topic].ID) {
			wasMirrored[t.Topic] = true
		}
	}
	for _, e := range remembered {
		x, _ := ledger.Decode([]byte(e.Key), e.Value)
		if r, ok := x.(*ledger.PartitionState); ok && r.Log.Open() != nil && r.TopicID == ledger.ID(topics[r.Topic].ID) {
			wasMirrored[r.Topic] = true
		}
	}
	logs := logsOf(ctx, all)
	names := topics.Names()
	slices.Sort(names)
	by := make([][]*brokerLog, len(names))
	for _, places := range []int64{fewPlaces, manyPlaces} {
		var doubtful []*brokerLog
		for i, name := range names {
			// by[i] holds the topic's lost partitions. It is already set if the first pass has found any.
			undecidedWithoutState := by[i] == nil && hasOnlyLostEntries(view, name)
			if undecidedWithoutState && (wasMirrored[name] || view.HasTopic(name)) {
				// The ledger has no state for any partition of this topic. But the topic was mirrored: either wasMirrored says so, or the
				// ledger already marks some of the states as lost. So the states of all its partitions are lost, and no batch needs to be
				// read.
				by[i] = logs[name]
			}
			if by[i] == nil {
				doubtful = append(doubtful, logs[name]...)
			}
		}
		doubtful = slices.DeleteFunc(doubtful, func(l *brokerLog) bool { return view.Partition(l.Topic, l.Partition) != nil })
		samples := sampleAll(ctx, cl, doubtful, places)
		for i, name := range names {
			if by[i] != nil {
				continue
			}
			by[i], err = lostPartitions(logs[name], samples, failovers, hasOnlyLostEntries(view, name))
			if err != nil {
				return nil, err
			}
		}
		found = slices.Concat(by...)
		if len(found) == 0 {
			return nil, nil
		}
	}
	return found, nil
}

// hasOnlyLostEntries reports whether the ledger has no entries for a topic's partitions, except entries that mark a partition as lost.
func hasOnlyLostEntries(view *ledger.View, topic string) bool {
	all := true
	view.EachOf(topic, func(p *ledger.Partition) { all = all && p.Lost() != nil })
	return all
}

// lostPartitions returns the partitions of one topic that were mirrored but have no ledger entry. A partition was mirrored if it is in
// failovers, or if its sample contains a mirrored batch.
//
// whole means that the ledger has no state for any of the topic's partitions. A mirrored batch in one sample then counts for all
// partitions. Otherwise each partition is judged by itself, because partitions may have been added after a failover.
func lostPartitions(
	logs []*brokerLog,
	samples map[*brokerLog]*stampSample,
	failovers Failovers,
	whole bool,
) (lost []*brokerLog, unread error) {
	for _, l := range logs {
		switch s := samples[l]; {
		case s == nil: // The partition has a ledger entry, so it was not sampled.
		case failovers.Of(l.TopicID, l.Partition) != nil:
			lost = append(lost, l)
		case errors.Is(s.err, kerr.TopicAuthorizationFailed):
			return nil, nil // Lockstep is authorised to read every topic that it has mirrored, so this topic was not mirrored.
		case s.err != nil:
			unread = fmt.Errorf("read %s, to tell whether an earlier ledger has described it: %w", partkey.Of(l.Topic, l.Partition), s.err)
		case s.stamped && whole:
			return logs, nil
		case s.stamped:
			lost = append(lost, l)
		}
	}
	return lost, unread
}

// topicsWithRaisedEpochs returns the topics in which a group has committed a leader epoch far above the broker's. After a failover, the
// proxy shows clients such high epochs. So these topics were mirrored, even if no other trace of that is left.
func topicsWithRaisedEpochs(ctx context.Context, cl *kgo.Client, topics kadm.TopicDetails) (map[string]bool, error) {
	adm := kadm.NewClient(cl)
	out := map[string]bool{}
	// Errors are ignored: a group that can't be read is no evidence, and must not keep Lockstep from starting.
	groups, _ := adm.ListGroups(ctx)
	if len(groups) == 0 {
		return out, ctx.Err()
	}
	for _, g := range adm.FetchManyOffsets(ctx, groups.Groups()...) {
		g.Fetched.Each(func(o kadm.OffsetResponse) {
			p, ok := topics[o.Topic].Partitions[o.Partition]
			if !ok || o.Err != nil || p.LeaderEpoch < 0 {
				return // The group's leader epoch can't be compared with the partition's.
			}
			if o.LeaderEpoch > p.LeaderEpoch+epoch.BumpStep/2 {
				// A failover raises the leader epoch that clients see, by BumpStep by default. Nothing else takes a committed epoch
				// so far above the broker's, so the topic was failed over.
				out[o.Topic] = true
			}
		})
	}
	return out, ctx.Err()
}
