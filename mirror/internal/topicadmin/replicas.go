package topicadmin

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
)

// Replicas returns a topic's replication factor, or 0 if it is unknown. Replicas uses the lowest count among the partitions, because a
// partition lists extra replicas during a reassignment.
func Replicas(ps kadm.PartitionDetails) (least int) {
	for _, p := range ps {
		if n := len(p.Replicas); n > 0 && (least == 0 || n < least) {
			least = n
		}
	}
	return least
}

// replicasFor chooses a new topic's replication factor, unless the Admin has a fixed one. It tries the source's factor first, and then
// lower factors until the destination accepts one. It never goes below the destination's default.
//
// The result request is the factor to send in CreateTopics, where -1 selects the default. The result n is the number of replicas that the
// topic will then get, or 0 if unknown.
//
// replicasFor lets the controller validate each factor, because the number of running brokers is not a reliable limit. A broker that is
// down can still get a replica, and a policy may set its own limits.
func (a *Admin) replicasFor(ctx context.Context, w Spec) (request int16, n int, err error) {
	if a.rf > 0 || w.Replicas <= 1 {
		return a.rf, max(int(a.rf), 0), nil
	}
	usual, err := a.tryReplicas(ctx, w, -1)
	for n := w.Replicas; n > max(usual, 1) && err == nil; n-- {
		var got int
		got, err = a.tryReplicas(ctx, w, int16(n))
		if got != 0 {
			return int16(n), n, nil
		}
	}
	return -1, max(usual, 0), err
}

// tryReplicas validates the creation of a topic with the replication factor rf, and returns the number of replicas that the topic would
// get. It returns 0 if the creation is refused, and -1 if the response omits the number.
func (a *Admin) tryReplicas(ctx context.Context, w Spec, rf int16) (int, error) {
	rs, err := a.dst.ValidateCreateTopics(ctx, int32(w.Partitions), rf, nil, w.Topic)
	r := rs[w.Topic]
	switch _, denied := errors.AsType[*kadm.AuthError](err); {
	case denied:
		return 0, nil
	case err != nil || kerr.IsRetriable(r.Err):
		return 0, fmt.Errorf("create topic %s on the destination: %w", w.Topic, errors.Join(err, r.Err))
	case r.Err == nil && r.ReplicationFactor > 0:
		return int(r.ReplicationFactor), nil
	case r.Err == nil:
		return -1, nil
	}
	return 0, nil // the actual creation will report the refusal
}
