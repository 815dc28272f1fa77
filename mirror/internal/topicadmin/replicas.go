package topicadmin

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
)

// Replicas returns a topic's replication factor, or 0 if it is unknown. A partition that is being moved lists more
// replicas, so the lowest number counts.
func Replicas(ps kadm.PartitionDetails) (least int) {
	for _, p := range ps {
		if n := len(p.Replicas); n > 0 && (least == 0 || n < least) {
			least = n
		}
	}
	return least
}

// replicasFor chooses a new topic's replication factor: the source's, or as many as the destination accepts, but no
// fewer than its default. ask is the value for the request, and n what it means, or 0 if that is unknown.
//
// It asks the controller instead of counting brokers, because a broker that is merely down can still get a replica,
// and a policy may have its own limits.
func (a *Admin) replicasFor(ctx context.Context, w Wish) (ask int16, n int, err error) {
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

// tryReplicas returns the replicas that a topic would get: 0 if it is refused, and -1 if the broker does not say.
func (a *Admin) tryReplicas(ctx context.Context, w Wish, rf int16) (int, error) {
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
	return 0, nil // the creation itself reports a refusal
}
