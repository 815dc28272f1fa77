package rescue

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

// surveyNote holds the proof that the topics of a lost ledger are marked.
var surveyNote = ledger.Declare[survey]("survey", ledger.PerLedger, "0aff384")

const surveyID = "ledger"

// survey says that every topic which an earlier ledger has left behind is marked.
type survey struct {
	// Marks are the ends of the ledger's partitions after the marks were written. A reader may meet this note first.
	Marks [ledger.Partitions]int64 `json:"marks"`
	// Deleted is the sum of the ledger's log starts. It grows only if retention or DeleteRecords removes entries.
	Deleted int64 `json:"deleted"`
}

// Survey marks the partitions that an earlier ledger has described and this one lacks, and returns their topics. It
// searches the destination once in a ledger's life, and again after entries were deleted from it. remembered holds the
// entries of the earlier ledger, if this process has read it.
//
// Survey calls safe as soon as clients may be served from the view, unless it fails before.
func (s Site) Survey(ctx context.Context, remembered []ledger.Entry, safe func()) (lost []string, err error) {
	if err := s.View.WaitForAll(ctx, [ledger.Partitions]int64{}); err != nil {
		return nil, err
	}
	_, deleted, err := s.ledgerEnds(ctx)
	if err != nil {
		return nil, err
	}
	last, err := surveyNote.Get(s.View, surveyID)
	switch inUse := slices.ContainsFunc(s.View.All(), func(p *ledger.Partition) bool { return p.Record != nil }); {
	case len(remembered) > 0, err != nil:
	case last != nil && last.Deleted == deleted:
		err = s.View.WaitForAll(ctx, last.Marks)
		if err == nil {
			safe()
		}
		return nil, err
	case inUse && deleted == 0 && moveNote.Find(s.View, surveyID) == nil:
		safe() // an earlier release has made this ledger, and an upgrade must not keep its clients waiting
	}
	found, err := find(ctx, s.Client, s.View, remembered)
	if err != nil {
		return nil, err
	}
	next := survey{Deleted: deleted}
	if len(found) > 0 {
		lost, err = s.mark(ctx, found)
		if err != nil {
			return nil, err
		}
		next.Marks, _, err = s.ledgerEnds(ctx)
		if err != nil {
			return lost, err
		}
	}
	safe()
	return lost, s.Writer.PutNotes(ctx, surveyNote.New(surveyID, next))
}

// ledgerEnds returns the ends of the ledger's partitions, and the sum of their starts.
func (s Site) ledgerEnds(ctx context.Context) (ends [ledger.Partitions]int64, deleted int64, err error) {
	name := s.View.Name()
	topics, err := describe(ctx, s.Client, name)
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

func (s Site) mark(ctx context.Context, found []*physical) (topics []string, err error) {
	// Another instance may have begun to mirror a topic meanwhile. It has written the records before any batch.
	ends, _, err := s.ledgerEnds(ctx)
	if err == nil {
		err = s.View.WaitForAll(ctx, ends)
	}
	if err != nil {
		return nil, err
	}
	var marks []ledger.Entry
	for _, l := range found {
		if s.View.Partition(l.Topic, l.Partition) == nil {
			marks = append(marks, (&ledger.LostError{TopicID: l.TopicID}).Entry(l.Topic, l.Partition))
			topics = append(topics, l.Topic)
		}
	}
	return slices.Compact(topics), s.Writer.PutEntries(ctx, marks...)
}

// Lost returns the topics that are marked as lost, or that the next start will mark. It changes nothing. view is nil if
// the destination has no ledger.
func Lost(ctx context.Context, cl *kgo.Client, view *ledger.View) (topics []string, err error) {
	if view == nil {
		view = ledger.NewView(ledger.ViewOptions{})
	}
	if last, _ := surveyNote.Get(view, surveyID); last == nil { // one that can't be read proves nothing
		var found []*physical
		found, err = find(ctx, cl, view, nil)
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

// A partition is first read at its two ends. Stamps may also lie between clients' records, so it is read at more
// places if some topic has shown that a ledger was lost.
const fewPlaces, manyPlaces = 2, 16

// find returns the partitions that were mirrored but have no entry in the ledger, sorted by topic. One sign of that is a stamp, which
// Lockstep puts into the header of each mirrored batch. The others are a stored description of a failover, a raised leader epoch in a
// group's offset, and an entry that this process remembers from the earlier ledger.
func find(ctx context.Context, cl *kgo.Client, view *ledger.View, remembered []ledger.Entry) (found []*physical, err error) {
	all, err := describe(ctx, cl)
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
	was, err := raisedEpochs(ctx, cl, topics)
	if err != nil {
		return nil, err
	}
	stops, err := ReadStops(ctx, cl)
	if err != nil {
		return nil, err
	}
	for _, of := range stops {
		if t := of[0]; t.TopicID == ledger.ID(topics[t.Topic].ID) {
			was[t.Topic] = true
		}
	}
	for _, e := range remembered {
		x, _ := ledger.Decode([]byte(e.Key), e.Value)
		if r, ok := x.(*ledger.PartitionState); ok && r.Log.Open() != nil && r.TopicID == ledger.ID(topics[r.Topic].ID) {
			was[r.Topic] = true
		}
	}
	logs := logsOf(ctx, all)
	names := topics.Names()
	slices.Sort(names)
	by := make([][]*physical, len(names))
	for _, places := range []int64{fewPlaces, manyPlaces} {
		var doubtful []*physical
		for i, name := range names {
			// by[i] holds the topic's lost partitions, and is set if the first pass has found some.
			undecidedWithoutRecord := by[i] == nil && unknown(view, name)
			if undecidedWithoutRecord && (was[name] || view.HasTopic(name)) {
				// The topic was mirrored: was has a sign of that, or an earlier search has marked some of its partitions as lost. The
				// ledger knows nothing else about it, so all its partitions are lost, and none needs to be read.
				by[i] = logs[name]
			}
			if by[i] == nil {
				doubtful = append(doubtful, logs[name]...)
			}
		}
		doubtful = slices.DeleteFunc(doubtful, func(l *physical) bool { return view.Partition(l.Topic, l.Partition) != nil })
		samples := sampleAll(ctx, cl, doubtful, places)
		for i, name := range names {
			if by[i] != nil {
				continue
			}
			by[i], err = lostOf(logs[name], samples, stops, unknown(view, name))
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

// unknown reports whether the ledger has nothing about a topic but marks of its loss.
func unknown(view *ledger.View, topic string) bool {
	all := true
	view.EachOf(topic, func(p *ledger.Partition) { all = all && p.Lost() != nil })
	return all
}

// lostOf returns a topic's partitions that lack their entries. One sign is enough for a topic of which the ledger knows
// nothing (whole). Otherwise each partition needs its own, because partitions may have been added after a failover.
func lostOf(logs []*physical, samples map[*physical]*sample, stops Stops, whole bool) (lost []*physical, unread error) {
	for _, l := range logs {
		switch s := samples[l]; {
		case s == nil: // it has its entry
		case stops.Of(l.TopicID, l.Partition) != nil:
			lost = append(lost, l)
		case errors.Is(s.err, kerr.TopicAuthorizationFailed):
			return nil, nil // Lockstep may read the topics that it has mirrored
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

// raisedEpochs returns the topics in which a group has committed a leader epoch that only a stop explains. That is the
// last sign when no stamp and no description is left.
func raisedEpochs(ctx context.Context, cl *kgo.Client, topics kadm.TopicDetails) (map[string]bool, error) {
	adm := kadm.NewClient(cl)
	out := map[string]bool{}
	groups, _ := adm.ListGroups(ctx) // a group that can't be read gives no sign, and must not keep Lockstep from starting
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
