package topics

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/stored"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// These are the states of a topic that isn't mirrored. Package mirror explains them.
const (
	StateFailed        = "FAILED"
	StateExcluded      = "EXCLUDED"
	StateUnselected    = "UNSELECTED"
	StateSourceDeleted = "SOURCE_DELETED"
)

// Status is a topic that isn't mirrored, and why.
type Status struct {
	Mirror, Topic string
	State         string
	Reason        string // the short word of a StateFailed
	Text          string
	// Replaced says that the source surely has another topic under this name. The ledger notes that once all its brokers agree.
	Replaced bool
	// Passing says that the cause ends by itself, as a broker's restart does. The mirror soon tries again.
	Passing bool
}

// Trouble is what the verdict says of a topic that has failed. apart says that it is of a wave whose mirror is on the other cluster.
func (s Status) Trouble(apart bool) verdict.Trouble {
	t := verdict.Trouble{
		Kind: verdict.KindTopicFailed, Blocks: true, Title: "can't be mirrored", Cause: s.Text,
		Remedy: "Mend the cause, or list the topic in topics.exclude if it was never mirrored.", Command: problem.Run("check"),
	}
	t.Named = stored.Topic(s.Text, s.Mirror, s.Topic, s.State, s.Reason)
	if s.Reason == needsFailback {
		t.Cause = "the clients left this cluster in a failover, so these topics may have records that the source lacks"
		t.Advise("A failback cuts such records, and %s then saves them.", problem.Run("diverged export --all --output cut.jsonl"))
		t.Command = problem.Run("failback --all")
		if apart {
			t.Command = problem.Run("failback --all --mirror", s.Mirror)
		}
	}
	return t
}

// Failed returns the topics for which the newest sync had an error, sorted.
func (s *Syncer) Failed() (rows []Status) {
	for name, t := range s.State().Topics {
		if t.Err == nil || errors.Is(t.Err, ErrPending) {
			continue
		}
		row := Status{
			Mirror:   s.o.Name,
			Topic:    name,
			State:    StateFailed,
			Reason:   Reason(t.Err),
			Text:     t.Err.Error(),
			Replaced: errors.Is(t.Err, errReplaced),
		}
		row.Passing = passing(t.Err)
		if row.Reason == fault.Recreated && (deletenote.Of(s.local.View, name).Over() || !s.local.View.HasTopic(name)) {
			continue // the old copy has gone since that sync, so the advice no longer applies
		}
		c := s.local.View.ClientLocation(s.o.Name)
		// fault.Loop means that the topic was refused because the source mirrors it from here. Unfenced means that the clients have left
		// this cluster in a failover, at c.Since.
		loopAfterFailover := row.Reason == fault.Loop && c.Unfenced
		if loopAfterFailover && (s.State().At.Before(c.Since) || !s.KnownEcho(name)) {
			// The refusal may be out of date, so it is not reported. Either the sync is older than the failover, or the source's ledger
			// shows that it has stopped mirroring the topic.
			continue
		}
		if Elsewhere(t.Err) {
			row.State = StateExcluded
		}
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b Status) int { return cmp.Compare(a.Topic, b.Topic) })
	return rows
}

// Unmirrored returns the topics that are not mirrored as the mirror wants, and why.
func (s *Syncer) Unmirrored() []Status {
	rows := s.Failed()
	add := func(topic, state, text string) {
		rows = append(rows, Status{Mirror: s.o.Name, Topic: topic, State: state, Text: text})
	}
	left := maps.Clone(s.State().left)
	seen := ""
	for _, e := range s.local.View.All() {
		if e.Topic == seen || !s.Unselected(e.Record) {
			continue
		}
		seen = e.Topic
		delete(left, e.Topic)
		why := "no expression of topics.include matches it any more"
		if s.o.Filter.Excluded(e.Topic) {
			why = "topics.exclude matches it and topics.on_exclude is hold"
		}
		add(e.Topic, StateUnselected, problem.Say("%s: it is not mirrored and not writable. Select it again, or fail it over with %s",
			why, problem.Run("failover --topic", e.Topic)).Words)
	}
	for _, f := range deletenote.All(s.local.View) {
		if f.Mirror == s.o.Name && !f.Again && deletenote.Orphan(s.local.View, f.Topic) != nil {
			add(f.Topic, StateSourceDeleted, "the source has deleted it: "+Choices(f.Topic))
		}
	}
	for name, why := range left {
		add(name, StateExcluded, why)
	}
	return rows
}

// Unselected reports whether a partition stands still because its topic is no
// longer selected.
func (s *Syncer) Unselected(r *ledger.PartitionState) bool {
	switch {
	case r == nil || r.Mirror != s.o.Name:
		return false // The partition is not this mirror's.
	case r.State == epoch.StateStopped:
		return false // It is failed over, and needs no mirror.
	case ledger.IsDrillTopic(r.Topic):
		return false // The expressions never apply to a drill's topic.
	}
	// The topic is no longer selected. It stands still unless topics.exclude has it failed over (Stops): see [Syncer.StopExcluded].
	return !s.o.Filter.Match(r.Topic) && !s.o.Filter.Stops(r.Topic)
}

// Reason returns the metric label for a topic's error.
func Reason(err error) string {
	var te *topicError
	if errors.As(err, &te) {
		return te.reason
	}
	return "sync"
}

// StopExcluded stops the mirrored topics that topics.exclude now matches, unless
// topics.on_exclude is hold. As after an operator's stop, clients may then write
// to them, and only `lockstep failback` mirrors them again.
func (s *Syncer) StopExcluded(ctx context.Context) error {
	var cs []ledger.Command
	told := ""
	var excluded []*ledger.Partition
	mine := s.local.Owned.Mine()
	s.local.View.Each(func(e *ledger.Partition) {
		ofThisMirror := e.Record != nil && e.Record.Mirror == s.o.Name
		// Each instance stops only the partitions that it mirrors itself: those whose ledger partition (Home) it owns.
		if ofThisMirror && mine[e.LedgerPartition] && s.o.Filter.Stops(e.Topic) {
			excluded = append(excluded, e)
		}
	})
	slices.SortFunc(excluded, func(a, b *ledger.Partition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	for _, e := range excluded {
		r := e.Record
		desired := cmp.Or(r.Desired, r.State)
		if e.Pending() {
			desired = cmp.Or(e.Command.Desired, desired)
		}
		if desired == epoch.StateStopped {
			continue
		}
		if told != e.Topic {
			told = e.Topic
			s.log.Warn("topics.exclude matches a mirrored topic, so it is failed over and opened for writes (topics.on_exclude: "+
				"hold would keep it read-only)", "topic", e.Topic)
		}
		now := time.Now()
		c := ledger.Command{
			Mirror: r.Mirror, Topic: e.Topic, Partition: e.Partition, Desired: epoch.StateStopped,
			Seq: max(now.UnixMilli(), r.CommandSeq+1), By: ledger.Origin{Verb: "stop", Who: "by topics.exclude"}, At: now.UTC(),
		}
		if e.Command != nil {
			c.Seq = max(c.Seq, e.Command.Seq+1)
		}
		cs = append(cs, c)
	}
	return s.local.Writer.PutCommands(ctx, cs...)
}

// Err returns why the newest sync refused a topic.
func (s *Syncer) Err(topic string) error {
	if t := s.State().Topics[topic]; t != nil && !errors.Is(t.Err, ErrPending) {
		return t.Err
	}
	return nil
}

// Refusal says why a topic can't be mirrored. It is empty if nothing is known against it.
func (s *Syncer) Refusal(topic string) string {
	if !s.o.Filter.Match(topic) {
		return "the mirror's configuration no longer selects the topic"
	}
	if err := s.Err(topic); err != nil {
		return err.Error()
	}
	return ""
}

// Unready returns why an idle partition of a topic can't be started. sure means that only an operator can change that.
// It relies only on a sync that began after since. why is empty if nothing speaks against the start.
func (s *Syncer) Unready(topic string, since time.Time) (why string, sure bool) {
	st := s.State()
	t := st.Topics[topic]
	switch {
	case !st.At.After(since):
		s.Soon()
		if st.Err != nil {
			return st.Err.Error(), false
		}
		return "the source is being asked for its topics", false
	case t == nil && st.left[topic] != "":
		return "the mirror leaves the topic out: " + st.left[topic], true
	case t == nil && s.o.Filter.Match(topic) && lifeOf(s.local.View, topic).stage == Held:
		return "the source has deleted it: " + Choices(topic), true
	case t == nil:
		return "the source has no such topic, or the mirror does not select it (topics.include, topics.exclude)", true
	case t.barred != nil:
		return t.barred.Error(), true
	case finding(t.Err):
		return t.Err.Error(), true
	case t.Err != nil && !errors.Is(t.Err, ErrPending):
		return t.Err.Error(), false // the next sync tries again
	}
	return "", false
}

// finding reports whether a sync's error is a finding about the topic, rather than a passing fault such as an
// unreachable broker or a timeout.
func finding(err error) bool {
	var t *topicError
	return errors.As(err, &t) && !passing(err)
}

// passing reports whether a sync's error comes from a broker that was away, slow or busy with an election.
func passing(err error) bool {
	refused, answered := errors.AsType[*kerr.Error](err)
	if answered {
		return refused.Retriable
	}
	return err != nil && slices.Contains([]string{"refused", "unreachable", "timeout", "closed"}, kconn.Name(err))
}

// interrupted reports whether such an error has kept the newest sync from a topic.
func (s *Syncer) interrupted() bool {
	for _, t := range s.State().Topics {
		if passing(t.Err) {
			return true
		}
	}
	return false
}

// Displaces reports whether the source has a selected topic that is not mirrored, because a failed-over one of another
// origin has its name here.
func (s *Syncer) Displaces(topic string) bool {
	t := s.State().Topics[topic]
	if t == nil || !t.rested || !t.missed.IsZero() {
		return false
	}
	l := lifeOf(s.local.View, t.Source.Topic)
	is := ledger.ID(t.Source.ID)
	// The source's topic is no stranger if it has one of the ids that the ledger knows: that of the topic that was mirrored, that of the
	// copy here, or the one that clients see. A source that mirrors the topic from here shows one of the latter two.
	known := []ledger.ID{l.Source, l.Here, s.local.View.TopicIDs(l.Topic).Shown}
	switch {
	case l.stage != Own:
		return false // The topic here is not failed over, which the stage Own stands for.
	case is.IsZero() || l.Source.IsZero():
		return false // Without topic ids, the two topics can't be told apart.
	}
	return !slices.Contains(known, is)
}

// Bars reports whether the source has a selected topic that is not mirrored, because it was deleted here after its
// failover.
func (s *Syncer) Bars(topic string) bool {
	t := s.State().Topics[topic]
	return t != nil && Reason(t.Err) == "destination_topic_deleted" && t.missed.IsZero()
}

// Refuses reports whether the newest sync has refused a topic, for another reason than that it is an echo.
func (s *Syncer) Refuses(topic string) bool {
	err := s.Err(topic)
	return err != nil && Reason(err) != fault.Loop
}

// KnownEcho reports whether the source has a topic only as a copy of this cluster's. Unlike [Syncer.Echoes], it asks nobody.
func (s *Syncer) KnownEcho(topic string) bool {
	if Reason(s.Err(topic)) != fault.Loop {
		return false
	}
	theirs, _ := s.theirs.Followed()
	if theirs == nil {
		return true
	}
	// The sync may be older than a failover, since which clients write to the source's copy.
	p := theirs.Partition(topic, 0)
	stopped := p != nil && p.Record != nil && p.Record.State == epoch.StateStopped
	return !stopped || s.fronted(s.local.View, topic)
}
