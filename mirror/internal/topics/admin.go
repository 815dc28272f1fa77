package topics

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
)

// topicError is an error that keeps a whole topic from being mirrored, with a short reason for metrics. The error is reported, and the next
// sync retries the topic. The ledger is not changed, so the topic's clients are not affected.
type topicError struct {
	reason string // a short and stable word, used as a metric label
	err    error
}

func (e *topicError) Error() string { return e.err.Error() }
func (e *topicError) Unwrap() error { return e.err }

func refuse(reason, format string, args ...any) error {
	return &topicError{reason: reason, err: problem.Errorf(format, args...)}
}

// Select returns the source's topics that the mirror selects. skipped gives the reason for each topic that matches topics.include but is
// not selected.
func (s *Syncer) Select(all kadm.TopicDetails) (found map[string]kadm.TopicDetail, skipped map[string]string) {
	found = map[string]kadm.TopicDetail{}
	skipped = map[string]string{}
	for name, t := range all {
		switch ok, why := s.o.Filter.Select(name, t.IsInternal); {
		case ok:
			found[name] = t
		case why != "":
			skipped[name] = why
		}
	}
	return found, skipped
}

// Selects reports whether the mirror is meant to copy a topic of the source.
func (s *Syncer) Selects(topic string, internal bool) bool {
	selected, _ := s.o.Filter.Select(topic, internal)
	return selected
}

// lookupDestination returns the destination's topic, or nil if it does not exist.
func (s *Syncer) lookupDestination(ctx context.Context, topic string) (*kadm.TopicDetail, error) {
	t, err := topicadmin.New(s.local.Client, s.o.Replicas).Lookup(ctx, topic)
	return t, asTopicError(err)
}

// applySpec creates or alters the destination's topic to match w. have is the existing topic, or nil.
func (s *Syncer) applySpec(ctx context.Context, w topicadmin.Spec, have *kadm.TopicDetail) (*topicadmin.Topic, error) {
	if have != nil && len(have.Partitions) > w.Partitions {
		return nil, partitionCountError(w.Topic, len(have.Partitions), w.Partitions)
	}
	t, err := topicadmin.New(s.local.Client, s.o.Replicas).Ensure(ctx, w, have)
	return t, asTopicError(err)
}

func asTopicError(err error) error {
	if refused, ok := errors.AsType[*topicadmin.RefusedError](err); ok {
		return &topicError{reason: refused.Reason, err: err}
	}
	return err
}

// sortedKeys returns the keys of m in sorted order, so that requests and logs are deterministic. The result is never nil, because a request
// with a nil list would mean all topics.
func sortedKeys[V any](m map[string]V) []string {
	out := slices.AppendSeq(make([]string, 0, len(m)), maps.Keys(m))
	slices.Sort(out)
	return out
}
