// Package ask is the one way to request a Kafka cluster's metadata and the offsets of its logs.
//
// Results are fresh by default: [Topics], [All] and [Offsets] send new requests on each call. kadm uses the client's cache instead, which
// may still have a deleted topic and may lack a new one. A caller that needs metadata often keeps a [MetadataCache], and specifies how old
// a result may be.
//
// If the cluster can't report on one topic or partition, only that topic or partition gets an error. Such a failure is never reported as
// offset 0 or as a missing topic: see [Absent].
package ask

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// Topics requests the cluster's id, its brokers and the named topics. Without names, it requests no topics.
func Topics(ctx context.Context, to kmsg.Requestor, names ...string) (*Snapshot, error) {
	return MetadataQuery{Topics: names}.Send(ctx, to)
}

// All is like [Topics], but requests every topic that the user may describe, including Kafka's internal topics.
func All(ctx context.Context, to kmsg.Requestor) (*Snapshot, error) {
	return MetadataQuery{All: true}.Send(ctx, to)
}

// MetadataQuery holds the parameters of a Metadata request, such as the topics to describe. The request never creates a topic.
type MetadataQuery struct {
	Topics []string
	All    bool // request all topics, and ignore the field Topics
	Rights bool // Rights also requests the user's authorised operations (KIP-430), which costs the broker time.
	// WaitForBrokers keeps the request waiting while all brokers are unreachable, for as long as the client retries. Without
	// WaitForBrokers, such a request fails after about two seconds.
	WaitForBrokers bool
}

// Send sends the Metadata request through a client, which tries several brokers, or to a single broker. After an error, the returned
// snapshot is empty.
func (q MetadataQuery) Send(ctx context.Context, to kmsg.Requestor) (*Snapshot, error) {
	cl, _ := to.(*kgo.Client)
	p := &Snapshot{Asked: time.Now(), cl: cl}
	if cl != nil && !q.WaitForBrokers {
		var done func()
		ctx, done = cancelIfUnreachable(ctx, cl)
		defer done()
	}
	defer transit.Of(cl).Await(ctx).End()
	resp, err := q.request().RequestWith(ctx, to)
	if unreachable, ok := errors.AsType[unreachableError](context.Cause(ctx)); ok && err != nil {
		return p, unreachable.error
	}
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	switch {
	case err == nil:
		p.read(q, resp)
	case cl != nil:
		err = kconn.ExplainClientError(cl, err)
	}
	return p, err
}

func (q MetadataQuery) request() *kmsg.MetadataRequest {
	req := kmsg.NewPtrMetadataRequest()
	req.IncludeTopicAuthorizedOperations = q.Rights
	req.IncludeClusterAuthorizedOperations = q.Rights
	if !q.All {
		req.Topics = []kmsg.MetadataRequestTopic{} // nil would request all topics
		for _, name := range slices.Compact(slices.Sorted(slices.Values(q.Topics))) {
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
		}
	}
	return req
}

const (
	// probeBrokersAfter is how long the client may retry by itself before [cancelIfUnreachable] tries its brokers one by one.
	probeBrokersAfter = 1500 * time.Millisecond
	// nextBrokerAfter is how long [Any] waits for a broker's response before it also tries the next broker.
	nextBrokerAfter = 300 * time.Millisecond
)

// unreachableError wraps the error with which a request is cancelled when none of the cluster's brokers can be reached.
type unreachableError struct{ error }

// cancelIfUnreachable returns a context that is cancelled when requests to all of the client's brokers have failed. Without this, the
// client would retry for half a minute, and then report the caller's deadline instead of the real cause.
func cancelIfUnreachable(ctx context.Context, cl *kgo.Client) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for backoff.Sleep(ctx, probeBrokersAfter) {
			_, err := Any(ctx, cl)
			if err != nil {
				_, err = Any(ctx, cl) // the first try may have failed only because old connections were closed
			}
			if err != nil {
				cancel(unreachableError{err})
			}
		}
	})
	return ctx, func() {
		cancel(nil)
		wg.Wait()
	}
}

// Any returns the cluster's id and brokers from the first broker that responds. It tries each broker once, so a dead broker costs little
// time.
func Any(ctx context.Context, cl *kgo.Client) (*Snapshot, error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	brokers := append(cl.DiscoveredBrokers(), cl.SeedBrokers()...)
	snapshots := make(chan *Snapshot, len(brokers))
	errs := make(chan error, len(brokers))
	for started, failed := 0, 0; ; started++ {
		if started < len(brokers) {
			wg.Go(func() {
				p, err := Topics(ctx, brokers[started])
				if kgo.IsRetryableBrokerErr(err) {
					// The connection may date from before a restart of the broker, so only a new one shows whether the broker is up.
					p, err = Topics(ctx, brokers[started])
				}
				if err != nil {
					errs <- err
				} else {
					snapshots <- p
				}
			})
		}
		select {
		case p := <-snapshots:
			return p, nil
		case err := <-errs:
			failed++
			if failed == len(brokers) {
				return &Snapshot{}, kconn.ExplainClientError(cl, err)
			}
		case <-time.After(nextBrokerAfter):
		}
	}
}

// connectLimit is the longest time for which an unresponsive broker delays Connect.
const connectLimit = time.Second

// Connect gives each client a working connection to each of its known brokers, as far as that is possible within connectLimit.
//
// kgo notices a broken idle connection only when it uses the connection. So after the brokers have restarted, a request would fail and back
// off once for each broker. kgo's own Metadata request would even give up at the fourth broker.
func Connect(ctx context.Context, clients ...*kgo.Client) {
	ctx, cancel := context.WithTimeout(ctx, connectLimit)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, cl := range clients {
		for _, b := range append(cl.DiscoveredBrokers(), cl.SeedBrokers()...) {
			wg.Go(func() {
				if _, err := Topics(ctx, b); err != nil {
					_, _ = Topics(ctx, b) // a later request that needs this broker reports the error
				}
			})
		}
	}
}

// Absent reports whether err comes from a Metadata response that shows that a topic or partition does not exist. After any other error, it
// is unknown whether the topic or partition exists.
func Absent(err error) bool {
	_, missingReplica := errors.AsType[missingReplicaError](err)
	return !missingReplica && errors.Is(err, kerr.UnknownTopicOrPartition)
}

// Retriable reports whether a request that failed with err may succeed later, for example after a leader election or a broker's restart.
func Retriable(err error) bool {
	if refused, ok := errors.AsType[*kerr.Error](err); ok {
		return refused.Retriable
	}
	return err != nil && !errors.Is(err, kgo.ErrClientClosed) && !errors.Is(err, logread.ErrBroken)
}

// firstPause is the pause before the first retry. It is short, because clients may be waiting for a leader election to finish.
const firstPause = 20 * time.Millisecond

// Retry repeats a call as long as it fails with a [Retriable] error. If ctx ends first, Retry returns the last error from before ctx ended,
// if there is one.
func Retry(ctx context.Context, try func() error) (last error) {
	for wait := backoff.New(firstPause, 250*time.Millisecond); ; {
		err := try()
		if !Retriable(err) {
			return err
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if !wait.Sleep(ctx) {
			return last
		}
	}
}
