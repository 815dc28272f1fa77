package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// A cluster's ledger has one of two names, and its topics tell which.
//
// Earlier releases know only the former name. Where that is free, they make an empty ledger and believe it, or take the
// cluster for one without mirrors. So a move leaves an empty topic with one partition under that name, which they refuse.
// A new installation has no earlier release to keep away, and leaves the name to Kafka.
const (
	// Topic is the name of a new ledger. [View.Name] returns the one in use.
	Topic = "__lockstep_ledger"
	// FormerTopic is the name that earlier releases gave the ledger. KIP-1279 takes it for a topic of Kafka's own.
	FormerTopic = "__mirror_state"
	// StopsTopic keeps what only the ledger knows of each stop, for the day on which the ledger is lost (H3).
	StopsTopic = "__lockstep_stops"
)

// Names returns the topics for which a Metadata request must ask, so that [NameIn] can judge its answer.
func Names() []string { return []string{FormerTopic, Topic} }

// Owns reports whether a topic is one of those above.
func Owns(topic string) bool { return topic == Topic || topic == FormerTopic || topic == StopsTopic }

// These are the kind and the cause of a [TopicError] that a move of the ledger brings for a while.
const kindTwice, twoLedgers = "two_ledgers", "both " + FormerTopic + " and " + Topic + " hold a ledger, so neither is believed"

// Twice reports whether err says that both names hold a ledger.
func Twice(err error) bool {
	e, ok := errors.AsType[*TopicError](err)
	return ok && e.Kind == kindTwice
}

// sight is what Metadata says of one name.
type sight struct {
	err        error
	partitions int
	internal   bool // Kafka's own, whether or not it exists yet
}

func (s sight) absent() bool { return errors.Is(s.err, kerr.UnknownTopicOrPartition) }

func (s sight) denied() bool { return errors.Is(s.err, kerr.TopicAuthorizationFailed) }

func sightOf(t kadm.TopicDetail) sight { return sight{t.Err, len(t.Partitions), t.IsInternal} }

// askFor outlasts a restart of the brokers, as the ledger's readers and writers do.
func askFor(ctx context.Context, cl *kgo.Client, names ...string) (*ask.Picture, error) {
	return ask.Question{Topics: names, Patient: true}.Ask(ctx, cl)
}

// Locate returns the name of a cluster's ledger, or "" if it has none. A ledger that may be hidden from the user is an
// error, never an absent one (M5).
func Locate(ctx context.Context, cl *kgo.Client) (string, error) {
	md, err := askFor(ctx, cl, Names()...)
	if err != nil {
		return "", err
	}
	return NameIn(ctx, cl, md)
}

// NameIn is [Locate] for a caller that has asked for [Names] already.
func NameIn(ctx context.Context, cl *kgo.Client, md *ask.Picture) (string, error) {
	return choose(ctx, kadm.NewClient(cl), sightOf(md.Topic(FormerTopic)), sightOf(md.Topic(Topic)))
}

func choose(ctx context.Context, adm *kadm.Client, former, own sight) (string, error) {
	for _, s := range []sight{former, own} {
		if s.err != nil && !s.absent() && !s.denied() {
			return "", s.err
		}
	}
	// A wrong number of partitions doesn't make a ledger absent, and is refused later.
	formerly := former.err == nil && !former.internal && former.partitions != 1
	switch {
	case formerly && own.err == nil && former.partitions == Partitions:
		// An administrator may have created the topic ahead of a move.
		if empty, err := isEmpty(ctx, adm, Topic); err != nil || empty {
			return FormerTopic, err
		}
		remedy := problem.Say("%s finishes a move that was interrupted, and otherwise says what to do", problem.Run("ledger move"))
		return "", &TopicError{Kind: kindTwice, Cause: twoLedgers, Remedy: remedy.Words, Named: remedy.Commands}
	case own.err == nil:
		return Topic, nil
	case formerly:
		return FormerTopic, nil
	case own.denied() && (!former.absent() || former.internal):
		return "", fmt.Errorf("topic %s: %w", Topic, own.err)
	case former.denied():
		return "", fmt.Errorf("topic %s: %w", FormerTopic, former.err)
	}
	return "", nil // rights that cover only the former name are enough to see that nothing holds it
}

func isEmpty(ctx context.Context, adm *kadm.Client, topic string) (empty bool, err error) {
	ends, err := adm.ListEndOffsets(ctx, topic)
	err = errors.Join(err, ends.Error())
	if err != nil {
		return false, fmt.Errorf("list the offsets of topic %s: %w", topic, err)
	}
	empty = true
	ends.Each(func(o kadm.ListedOffset) { empty = empty && o.Offset == 0 })
	return empty, nil
}

// Name returns the name of the ledger that the view reads. It is settled when the view has read anything.
func (v *View) Name() string {
	select {
	case <-v.located:
		return v.name
	default:
		return Topic
	}
}

// settle gives the view its name, once.
func (v *View) settle(name string) {
	v.name = name
	close(v.located)
}

// settled waits for the view's name.
func (v *View) settled(ctx context.Context) (string, error) {
	select {
	case <-v.located:
		return v.name, nil
	case <-ctx.Done():
		return "", fmt.Errorf("the ledger's topic is not found yet: %w", context.Cause(ctx))
	}
}

// Moved reports whether a guarded view's ledger is [View.Gone] because it has got the other name.
func (v *View) Moved() bool { return v.Gone() && v.twice.Load() }

// halted returns an error while nothing may be read from or written to the view's topic.
func (v *View) halted() error {
	switch {
	case v.Gone():
		return errGone
	case v.twice.Load():
		return errTwice
	}
	return nil
}

// errTwice is retriable, because a move can be given up.
var errTwice = fmt.Errorf("%s: %w", twoLedgers, kerr.LeaderNotAvailable)

// deniedLooks is how many look-ups leave out a name that the user may not describe, because brokers log each denial.
const deniedLooks = 7

// look returns the metadata of the topic that the view, this instance's copy of the ledger, reads. It normally asks for both names
// that a ledger can have, to find out whether that topic is still the cluster's ledger.
func (r *reader) look(ctx context.Context) (*kadm.TopicDetail, error) {
	v := r.v
	names := Names()
	r.skip--
	switch {
	case v.opts.Topic != "":
		names = []string{v.name} // The view reads a given topic, whether or not that is the cluster's ledger.
	case r.skip >= 0 && !v.Gone():
		// A recent look-up was denied one of the names, and brokers log each denial. So the next deniedLooks ask only for the view's
		// own, unless that topic is gone and the ledger may have moved.
		names = []string{v.name}
	}

	md, err := askFor(ctx, r.cl, names...)
	if err != nil {
		return nil, err
	}
	name := v.name
	if len(names) > 1 {
		name, err = NameIn(ctx, r.cl, md)
	}
	switch {
	case Twice(err) && v.opts.Guard != nil:
		v.sawTwo(err)
		return nil, errTwice
	case err != nil:
		return nil, err
	case name == "":
		v.sawTopic(nil, false)
		return nil, kerr.UnknownTopicOrPartition
	case v.name == "":
		v.settle(name)
	case name != v.name && v.opts.Guard == nil:
		return nil, &TopicError{Cause: "the ledger has moved to " + name, Remedy: "try again"}
	case name != v.name:
		v.sawTopic(nil, true)
		return nil, errGone
	}
	if len(names) > 1 && (sightOf(md.Topic(Topic)).denied() || sightOf(md.Topic(FormerTopic)).denied()) {
		r.skip = deniedLooks
	}
	t := md.Topic(name)
	switch s := sightOf(t); {
	case s.absent():
		v.sawTopic(nil, false)
	case s.err == nil && v.opts.Guard == nil:
		// The view's offsets mean nothing in another topic, and it would skip that one's first entries unnoticed.
		r.topicID = cmp.Or(r.topicID, ID(t.ID))
		if r.topicID != ID(t.ID) && !ID(t.ID).IsZero() {
			return nil, &TopicError{Cause: "it was deleted and created again", Remedy: "try again"}
		}
	case s.err == nil:
		v.sawTopic(new(ID(t.ID)), false)
	}
	return &t, nil
}

func (v *View) sawTwo(err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.fresh.Store(nil)
	if !v.twice.Swap(true) {
		v.log.Warn("mirror topics are refused until the ledger has moved", "why", err)
	}
}
