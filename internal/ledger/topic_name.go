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

// A cluster's ledger has one of two names: the current name, or the former name that earlier releases used. The topics that exist on the
// cluster determine which name is in use.
//
// If no topic has the former name, earlier releases create an empty ledger and treat it as valid, or assume that the cluster has no
// mirrors. So moving the ledger to the current name leaves an empty placeholder topic under the former name. The placeholder has one
// partition instead of 50, so earlier releases refuse it. A new installation needs no placeholder, and creates none because KIP-1279 uses
// the former name.
const (
	// Topic is the name of a new ledger. [View.Name] returns the name in use.
	Topic = "__lockstep_ledger"
	// FormerTopic is the name that earlier releases gave the ledger. KIP-1279 uses this name for an internal topic of Kafka.
	FormerTopic = "__mirror_state"
	// FailoversTopic is the topic that keeps a second copy of the ledger's facts about each failover. Lockstep needs these facts if the
	// ledger is lost (H3).
	FailoversTopic = "__lockstep_stops"
)

// Names returns the topics that a Metadata request must list, so that [NameIn] can find the ledger's name in the response.
func Names() []string { return []string{FormerTopic, Topic} }

// IsLedgerTopic reports whether a topic is [Topic], [FormerTopic] or [FailoversTopic].
func IsLedgerTopic(topic string) bool {
	return topic == Topic || topic == FormerTopic || topic == FailoversTopic
}

// These constants are the Kind and the Cause of the [TopicError] for a cluster that has two ledgers. That is so for a short time while the
// ledger is moved from [FormerTopic] to [Topic].
const kindTwoLedgers, twoLedgers = "two_ledgers", "both " + FormerTopic + " and " + Topic + " hold a ledger, so neither is believed"

// IsTwoLedgers reports whether err says that the topics with the current and the former name both contain a ledger.
func IsTwoLedgers(err error) bool {
	e, ok := errors.AsType[*TopicError](err)
	return ok && e.Kind == kindTwoLedgers
}

// topicStatus summarises a Metadata response for one of the ledger's two possible topic names: the error, the number of partitions, and
// whether the topic is internal. It is used to decide which of the two topics is the ledger.
type topicStatus struct {
	err        error
	partitions int
	internal   bool // whether Kafka reserves the name for an internal topic, even if that doesn't exist yet
}

func (s topicStatus) absent() bool { return errors.Is(s.err, kerr.UnknownTopicOrPartition) }

func (s topicStatus) denied() bool { return errors.Is(s.err, kerr.TopicAuthorizationFailed) }

func topicStatusOf(t kadm.TopicDetail) topicStatus {
	return topicStatus{t.Err, len(t.Partitions), t.IsInternal}
}

// fetchMetadata requests the metadata of topics. It keeps trying through a restart of the brokers, as the ledger's readers and writers do.
func fetchMetadata(ctx context.Context, cl *kgo.Client, names ...string) (*ask.Snapshot, error) {
	return ask.MetadataQuery{Topics: names, WaitForBrokers: true}.Send(ctx, cl)
}

// Locate returns the name of a cluster's ledger, or "" if the cluster has none. If the user is not authorised to describe a topic that
// could be the ledger, Locate returns an error instead of "" (M5).
func Locate(ctx context.Context, cl *kgo.Client) (string, error) {
	md, err := fetchMetadata(ctx, cl, Names()...)
	if err != nil {
		return "", err
	}
	return NameIn(ctx, cl, md)
}

// NameIn is like [Locate], for a caller that already has the metadata of the topics in [Names].
func NameIn(ctx context.Context, cl *kgo.Client, md *ask.Snapshot) (string, error) {
	return chooseName(ctx, kadm.NewClient(cl), topicStatusOf(md.Topic(FormerTopic)), topicStatusOf(md.Topic(Topic)))
}

func chooseName(ctx context.Context, adm *kadm.Client, former, own topicStatus) (string, error) {
	for _, s := range []topicStatus{former, own} {
		if s.err != nil && !s.absent() && !s.denied() {
			return "", s.err
		}
	}
	// Earlier releases kept the ledger in FormerTopic. If that topic has one partition, it is only the placeholder that `lockstep ledger
	// move` leaves behind. With any other number, the topic is taken for the ledger. A later check reports a wrong number.
	formerly := former.err == nil && !former.internal && former.partitions != 1
	switch {
	case formerly && own.err == nil && former.partitions == Partitions:
		// An administrator may have created the topic with the new name before moving the ledger. That topic is then still empty.
		if empty, err := isEmpty(ctx, adm, Topic); err != nil || empty {
			return FormerTopic, err
		}
		remedy := problem.Say("%s finishes a move that was interrupted, and otherwise says what to do", problem.Run("ledger move"))
		return "", &TopicError{Kind: kindTwoLedgers, Cause: twoLedgers, Remedy: remedy.Words, Named: remedy.Commands}
	case own.err == nil:
		return Topic, nil
	case formerly:
		return FormerTopic, nil
	case own.denied() && (!former.absent() || former.internal):
		return "", fmt.Errorf("topic %s: %w", Topic, own.err)
	case former.denied():
		return "", fmt.Errorf("topic %s: %w", FormerTopic, former.err)
	}
	// The cluster has no ledger. This includes the case that Lockstep's user may describe only FormerTopic, and that topic doesn't exist.
	return "", nil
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

// Name returns the name of the ledger topic that the View reads. The name is final once the View has read anything.
func (v *View) Name() string {
	select {
	case <-v.located:
		return v.name
	default:
		return Topic
	}
}

// setName sets the name of the ledger topic that the View reads. It must be called only once.
func (v *View) setName(name string) {
	v.name = name
	close(v.located)
}

// waitForName waits until the ledger topic has been found, and returns its name.
func (v *View) waitForName(ctx context.Context) (string, error) {
	select {
	case <-v.located:
		return v.name, nil
	case <-ctx.Done():
		return "", fmt.Errorf("the ledger's topic is not found yet: %w", context.Cause(ctx))
	}
}

// Moved reports whether the ledger topic is gone ([View.Gone]) because the ledger was moved to the other of its two possible names.
func (v *View) Moved() bool { return v.Gone() && v.twoLedgers.Load() }

// checkUsable returns an error while the ledger topic must not be read or written, because it is gone or because the cluster has two
// ledgers.
func (v *View) checkUsable() error {
	switch {
	case v.Gone():
		return errGone
	case v.twoLedgers.Load():
		return errTwoLedgers
	}
	return nil
}

// errTwoLedgers means that both [Topic] and [FormerTopic] contain a ledger, as happens while the ledger is moved from one to the other. The
// error is retriable, because the move can be aborted, and the topic that was being read is then the ledger again.
var errTwoLedgers = fmt.Errorf("%s: %w", twoLedgers, kerr.LeaderNotAvailable)

// lookupsAfterDenial is how many Metadata requests omit a topic name after the user was not authorised to describe it. Brokers log each
// denial.
const lookupsAfterDenial = 7

// lookUpTopic returns the metadata of the ledger topic that this instance reads. A ledger can be moved from [FormerTopic] to [Topic]. To
// notice such a move, lookUpTopic normally requests the metadata of both topics.
func (r *reader) lookUpTopic(ctx context.Context) (*kadm.TopicDetail, error) {
	v := r.v
	names := Names()
	r.shortLookupsLeft--
	switch {
	case v.opts.Topic != "":
		names = []string{v.name} // The caller has chosen the topic to read, whether or not it is the cluster's ledger.
	case r.shortLookupsLeft >= 0 && !v.Gone():
		// A recent request was not authorised for one of the two names, and brokers log each denial. So the next few requests list only the
		// topic that is being read. If that topic is gone, both names are requested, because the ledger may have moved.
		names = []string{v.name}
	}

	md, err := fetchMetadata(ctx, r.cl, names...)
	if err != nil {
		return nil, err
	}
	name := v.name
	if len(names) > 1 {
		name, err = NameIn(ctx, r.cl, md)
	}
	switch {
	case IsTwoLedgers(err) && v.opts.Guard != nil:
		v.markTwoLedgers(err)
		return nil, errTwoLedgers
	case err != nil:
		return nil, err
	case name == "":
		v.observeTopic(nil, false)
		return nil, kerr.UnknownTopicOrPartition
	case v.name == "":
		v.setName(name)
	case name != v.name && v.opts.Guard == nil:
		return nil, &TopicError{Cause: "the ledger has moved to " + name, Remedy: "try again"}
	case name != v.name:
		v.observeTopic(nil, true)
		return nil, errGone
	}
	if len(names) > 1 && (topicStatusOf(md.Topic(Topic)).denied() || topicStatusOf(md.Topic(FormerTopic)).denied()) {
		r.shortLookupsLeft = lookupsAfterDenial
	}
	t := md.Topic(name)
	switch s := topicStatusOf(t); {
	case s.absent():
		v.observeTopic(nil, false)
	case s.err == nil && v.opts.Guard == nil:
		// Fail if the topic was recreated. The fetch offsets belong to the old topic, so the new topic's first entries would be skipped
		// unnoticed.
		r.topicID = cmp.Or(r.topicID, ID(t.ID))
		if r.topicID != ID(t.ID) && !ID(t.ID).IsZero() {
			return nil, &TopicError{Cause: "it was deleted and created again", Remedy: "try again"}
		}
	case s.err == nil:
		v.observeTopic(new(ID(t.ID)), false)
	}
	return &t, nil
}

func (v *View) markTwoLedgers(err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.freshAt.Store(nil)
	if !v.twoLedgers.Swap(true) {
		v.log.Warn("mirror topics are refused until the ledger has moved", "why", err)
	}
}
