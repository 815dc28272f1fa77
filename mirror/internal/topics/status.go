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

// These are the states of a topic that isn't mirrored. They are documented in package mirror.
const (
	StateFailed        = "FAILED"
	StateExcluded      = "EXCLUDED"
	StateUnselected    = "UNSELECTED"
	StateSourceDeleted = "SOURCE_DELETED"
)

// Status is the entry in a mirror's status report for one topic that is not being mirrored. It gives the topic's state, such as FAILED or
// EXCLUDED, and the reason.
type Status struct {
	Mirror, Topic string
	State         string
	Reason        string // a short word for the cause if State is StateFailed, and "hidden" for a hidden copy
	Text          string
	// Replaced is true if the source certainly has a different topic under this name. The ledger stores that fact once all of the source's
	// brokers confirm it.
	Replaced bool
	// Passing is true if the cause is temporary, such as a broker's restart. The mirror retries soon.
	Passing bool
}

// Trouble converts the status of a failed topic into a problem for the verdict. apart is true if the topic belongs to a wave whose clients
// use a different cluster than the rest of the mirror's clients.
func (s Status) Trouble(apart bool) problem.Problem {
	t := problem.Problem{
		Kind: verdict.KindTopicFailed, Blocks: true, Title: "can't be mirrored", Cause: s.Text,
		Remedy: "Mend the cause, or list the topic in topics.exclude if it was never mirrored.", Command: problem.Run("check"),
	}
	t.Named = stored.Topic(s.Text, s.Mirror, s.Topic, s.State, s.Reason)
	if s.Reason == needsFailback {
		t.Cause = "the clients left this cluster in a failover, so these topics may have records that the source lacks"
		t.Advise("A failback hides such records, and %s then saves them.", problem.Run("diverged export --all --output diverged.jsonl"))
		t.Command = problem.Run("failback --all")
		if apart {
			t.Command = problem.Run("failback --all --mirror", s.Mirror)
		}
	}
	return t
}

// Failed returns the topics for which the latest sync had an error, sorted by name.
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
		row.Passing = isTransient(t.Err)
		if row.Reason == fault.Recreated && (deletenote.Of(s.local.View, name).CopyGone() || !s.local.View.HasTopic(name)) {
			// The error says that the source has recreated the topic, and what to do with the old topic's copy. That copy has been deleted
			// since, so the error is not reported.
			continue
		}
		c := s.local.View.ClientLocation(s.o.Name)
		// fault.Loop means that the source's topic is itself a copy, made by a mirror in the opposite direction. A failover may have ended
		// that mirroring. c.Unfenced shows such a failover: the clients left this cluster at c.Since, without a planned switch.
		loopAfterFailover := row.Reason == fault.Loop && c.Unfenced
		if loopAfterFailover && (s.State().At.Before(c.Since) || !s.KnownLoop(name)) {
			// The refusal may be out of date, so it is not reported. Either the sync is older than the failover, or the source's ledger
			// shows that the source no longer mirrors the topic.
			continue
		}
		if IsExpectedRefusal(t.Err) {
			row.State = StateExcluded
		}
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b Status) int { return cmp.Compare(a.Topic, b.Topic) })
	return rows
}

// Unmirrored returns the status of each topic that has failed, is no longer selected, is excluded, or was deleted on the source.
func (s *Syncer) Unmirrored() []Status {
	rows := s.Failed()
	add := func(topic, state, text string) {
		rows = append(rows, Status{Mirror: s.o.Name, Topic: topic, State: state, Text: text})
	}
	skipped := maps.Clone(s.State().skipped)
	seen := ""
	for _, e := range s.local.View.All() {
		if e.Topic == seen || !s.Unselected(e.Record) {
			continue
		}
		seen = e.Topic
		delete(skipped, e.Topic)
		why := "no expression of topics.include matches it any more"
		if s.o.Filter.Excluded(e.Topic) {
			why = "topics.exclude matches it and topics.on_exclude is hold"
		}
		add(e.Topic, StateUnselected, problem.Say("%s: it is not mirrored and not writable. Select it again, or fail it over with %s",
			why, problem.Run("failover --topic", e.Topic)).Words)
	}
	for _, f := range deletenote.All(s.local.View) {
		if f.Mirror != s.o.Name || f.Recreated || deletenote.Orphan(s.local.View, f.Topic) == nil {
			continue
		}
		if h := deletenote.HiddenCopy(s.local.View, f.Topic); h != nil {
			rows = append(rows, Status{Mirror: s.o.Name, Topic: f.Topic, State: StateSourceDeleted, Reason: stored.Hidden, Text: hiddenCopyText(f.Topic, h)})
		} else {
			add(f.Topic, StateSourceDeleted, "the source has deleted it: "+DeletedTopicAdvice(f.Topic))
		}
	}
	for name, why := range skipped {
		add(name, StateExcluded, why)
	}
	return rows
}

// Unselected reports whether mirroring of a partition is halted because the mirror no longer selects its topic.
func (s *Syncer) Unselected(r *ledger.PartitionState) bool {
	switch {
	case r == nil || r.Mirror != s.o.Name:
		return false // The partition is not this mirror's.
	case r.State == epoch.StateStopped:
		return false // The partition has failed over, and needs no mirror.
	case ledger.IsDrillTopic(r.Topic):
		return false // topics.include and topics.exclude never apply to a drill's topic.
	}
	// By default, a topic that topics.exclude matches is failed over instead of halted (see [Syncer.FailOverExcluded]). Any other topic
	// that is no longer selected is halted.
	return !s.o.Filter.Match(r.Topic) && !s.o.Filter.FailsOver(r.Topic)
}

// Reason returns the metric label for a topic's error.
func Reason(err error) string {
	var te *topicError
	if errors.As(err, &te) {
		return te.reason
	}
	return "sync"
}

// FailOverExcluded fails over the mirrored topics that topics.exclude now matches, unless topics.on_exclude is hold. As after an operator's
// failover, clients may then write to these topics, and only `lockstep failback` mirrors them again.
func (s *Syncer) FailOverExcluded(ctx context.Context) error {
	var cs []ledger.Command
	logged := ""
	var excluded []*ledger.Partition
	mine := s.local.Owned.Mine()
	s.local.View.Each(func(e *ledger.Partition) {
		ofThisMirror := e.Record != nil && e.Record.Mirror == s.o.Name
		// Each instance fails over only the partitions that it mirrors itself. Every mirrored partition is assigned to one partition of the
		// ledger topic, and is mirrored by the instance that owns that ledger partition.
		if ofThisMirror && mine[e.LedgerPartition] && s.o.Filter.FailsOver(e.Topic) {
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
		if logged != e.Topic {
			logged = e.Topic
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

// Err returns the latest sync's error for a topic. It returns nil if the topic had no error, or is only pending.
func (s *Syncer) Err(topic string) error {
	if t := s.State().Topics[topic]; t != nil && !errors.Is(t.Err, ErrPending) {
		return t.Err
	}
	return nil
}

// Refusal returns why a topic can't be mirrored, or "" if no reason is known.
func (s *Syncer) Refusal(topic string) string {
	if !s.o.Filter.Match(topic) {
		return "the mirror's configuration no longer selects the topic"
	}
	if err := s.Err(topic); err != nil {
		return err.Error()
	}
	return ""
}

// FailbackBlocker returns why a topic's partitions can't fail back yet, or "" if nothing prevents the failback. The result sure is true if
// only an operator can remove the cause. FailbackBlocker relies only on a list of the source's topics that was fetched after the given
// time, and requests a new list if necessary.
func (s *Syncer) FailbackBlocker(topic string, since time.Time) (why string, sure bool) {
	st := s.State()
	t := st.Topics[topic]
	switch {
	case !st.At.After(since):
		s.RequestSync()
		if st.Err != nil {
			return st.Err.Error(), false
		}
		return "the source is being asked for its topics", false
	case t == nil && st.skipped[topic] != "":
		return "the mirror leaves the topic out: " + st.skipped[topic], true
	case t == nil && s.o.Filter.Match(topic) && ledgerStateOf(s.local.View, topic).stage == Suspended:
		return "the source has deleted it: " + DeletedTopicAdvice(topic), true
	case t == nil:
		return "the source has no such topic, or the mirror does not select it (topics.include, topics.exclude)", true
	case t.failbackErr != nil:
		return t.failbackErr.Error(), true
	case isPermanent(t.Err):
		return t.Err.Error(), true
	case t.Err != nil && !errors.Is(t.Err, ErrPending):
		return t.Err.Error(), false // the next sync tries again
	}
	return "", false
}

// isPermanent reports whether a sync's error is a problem of the topic itself, and not a temporary fault such as an unreachable broker or a
// timeout.
func isPermanent(err error) bool {
	var t *topicError
	return errors.As(err, &t) && !isTransient(err)
}

// isTransient reports whether a sync's error is temporary, because a broker was down, slow or busy with an election.
func isTransient(err error) bool {
	refused, isKafkaError := errors.AsType[*kerr.Error](err)
	if isKafkaError {
		return refused.Retriable
	}
	return err != nil && slices.Contains([]string{"refused", "unreachable", "timeout", "closed"}, kconn.Name(err))
}

// hasTransientErrors reports whether the latest sync had a temporary error for any topic.
func (s *Syncer) hasTransientErrors() bool {
	for _, t := range s.State().Topics {
		if isTransient(t.Err) {
			return true
		}
	}
	return false
}

// HasNameConflict reports whether a selected source topic is not mirrored because its name is taken on the destination by an unrelated,
// failed-over topic.
func (s *Syncer) HasNameConflict(topic string) bool {
	t := s.State().Topics[topic]
	if t == nil || !t.stopped || !t.missingSince.IsZero() {
		return false
	}
	l := ledgerStateOf(s.local.View, t.Source.Topic)
	is := ledger.ID(t.Source.ID)
	// The two topics are related if one is a copy of the other. The source's topic then has one of these ids:
	//   - l.Source, if the destination's topic was copied from it.
	//   - l.Here, the id on the destination's brokers, if the topic is now mirrored in the opposite direction.
	//   - In that same case, the id that the destination's proxy shows to clients in place of l.Here.
	known := []ledger.ID{l.Source, l.Here, s.local.View.TopicIDs(l.Topic).Shown}
	switch {
	case l.stage != FailedOver:
		return false // The destination's topic has not failed over.
	case is.IsZero() || l.Source.IsZero():
		return false // Without topic ids, the two topics can't be told apart.
	}
	return !slices.Contains(known, is)
}

// DeletedAfterFailover reports whether a selected source topic is not mirrored because its copy was deleted on this cluster after a
// failover.
func (s *Syncer) DeletedAfterFailover(topic string) bool {
	t := s.State().Topics[topic]
	return t != nil && Reason(t.Err) == "destination_topic_deleted" && t.missingSince.IsZero()
}

// Refuses reports whether the Syncer's latest attempt to set a topic up for mirroring ended in an error. One error doesn't count: that the
// topic is already mirrored in the opposite direction.
func (s *Syncer) Refuses(topic string) bool {
	err := s.Err(topic)
	return err != nil && Reason(err) != fault.Loop
}

// KnownLoop reports whether the source's topic is only a copy of this cluster's topic. Unlike [Syncer.WouldLoop], KnownLoop sends no
// request.
func (s *Syncer) KnownLoop(topic string) bool {
	if Reason(s.Err(topic)) != fault.Loop {
		return false
	}
	theirs, _ := s.sourceLedger.Followed()
	if theirs == nil {
		return true
	}
	// When the error was found, the topic was mirrored in the opposite direction, from this cluster to the other one. The topic may have
	// failed over there since. Clients would then write to it, so it would no longer be only a copy.
	p := theirs.Partition(topic, 0)
	stopped := p != nil && p.Record != nil && p.Record.State == epoch.StateStopped
	return !stopped || s.frontUsesLocal(s.local.View, topic)
}
