// Package ask is the one way to ask a Kafka cluster for its metadata and for the offsets of its logs.
//
// An answer is fresh unless the caller says otherwise: [Topics], [All] and [Offsets] send their requests after they are
// called. kadm answers from the client's cache instead, where a deleted topic lives on and a new one is missing. A caller
// that asks often keeps a [Shared], and tells it how old an answer may be.
//
// What a cluster can't tell about one topic or partition is that one's error. It costs the others nothing, and it is
// never 0 or "absent": see [Absent].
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

// Topics asks for the cluster's id, its brokers and the named topics. Without names it asks for no topic.
func Topics(ctx context.Context, to kmsg.Requestor, names ...string) (*Picture, error) {
	return Question{Topics: names}.Ask(ctx, to)
}

// All is [Topics] for every topic that the user may describe, Kafka's own included.
func All(ctx context.Context, to kmsg.Requestor) (*Picture, error) {
	return Question{All: true}.Ask(ctx, to)
}

// Question is a Metadata request. It never creates a topic.
type Question struct {
	Topics []string
	All    bool // in place of Topics
	Rights bool // with what the user may do (KIP-430), which costs the broker time
	// Patient waits for a cluster whose brokers are all away, as long as the client retries. Otherwise that is an error
	// after about two seconds.
	Patient bool
}

// Ask sends the question to a client, which tries several brokers, or to one broker. After an error the picture is empty.
func (q Question) Ask(ctx context.Context, to kmsg.Requestor) (*Picture, error) {
	cl, _ := to.(*kgo.Client)
	p := &Picture{Asked: time.Now(), cl: cl}
	if cl != nil && !q.Patient {
		var done func()
		ctx, done = untilAway(ctx, cl)
		defer done()
	}
	defer transit.Of(cl).Await(ctx).End()
	resp, err := q.request().RequestWith(ctx, to)
	if away, ok := errors.AsType[awayError](context.Cause(ctx)); ok && err != nil {
		return p, away.error
	}
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	switch {
	case err == nil:
		p.read(q, resp)
	case cl != nil:
		err = kconn.OfClient(cl, err)
	}
	return p, err
}

func (q Question) request() *kmsg.MetadataRequest {
	req := kmsg.NewPtrMetadataRequest()
	req.IncludeTopicAuthorizedOperations = q.Rights
	req.IncludeClusterAuthorizedOperations = q.Rights
	if !q.All {
		req.Topics = []kmsg.MetadataRequestTopic{} // nil would mean all
		for _, name := range slices.Compact(slices.Sorted(slices.Values(q.Topics))) {
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
		}
	}
	return req
}

const (
	// awayAfter is how long a client's own retries last before its brokers are tried one by one.
	awayAfter = 1500 * time.Millisecond
	// nextBrokerAfter is how long one broker has before [Any] asks another as well.
	nextBrokerAfter = 300 * time.Millisecond
)

type awayError struct{ error }

// untilAway returns a context that ends when every broker has failed. A client would go on for half a minute, and then
// report the caller's deadline in place of the cause.
func untilAway(ctx context.Context, cl *kgo.Client) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for backoff.Sleep(ctx, awayAfter) {
			_, err := Any(ctx, cl)
			if err != nil {
				_, err = Any(ctx, cl) // the first may only have found old connections closed
			}
			if err != nil {
				cancel(awayError{err})
			}
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// Any returns the cluster's id and brokers from whichever broker answers first. It tries each of them once, so one that
// is dead costs little time.
func Any(ctx context.Context, cl *kgo.Client) (*Picture, error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	brokers := append(cl.DiscoveredBrokers(), cl.SeedBrokers()...)
	answers := make(chan *Picture, len(brokers))
	errs := make(chan error, len(brokers))
	for asked, failed := 0, 0; ; asked++ {
		if asked < len(brokers) {
			asking.Go(func() {
				if p, err := Topics(ctx, brokers[asked]); err != nil {
					errs <- err
				} else {
					answers <- p
				}
			})
		}
		select {
		case p := <-answers:
			return p, nil
		case err := <-errs:
			failed++
			if failed == len(brokers) {
				return &Picture{}, kconn.OfClient(cl, err)
			}
		case <-time.After(nextBrokerAfter):
		}
	}
}

// connectLimit is how long a broker that doesn't answer holds up Connect.
const connectLimit = time.Second

// Connect gives clients a working connection to each broker that they know, as far as that is quickly done. kgo finds an idle
// connection broken only by using it. After the brokers' restart, a request would so pause for each of them in turn, and kgo's own
// Metadata gives up at the fourth.
func Connect(ctx context.Context, clients ...*kgo.Client) {
	ctx, cancel := context.WithTimeout(ctx, connectLimit)
	defer cancel()
	var asking sync.WaitGroup
	defer asking.Wait()
	for _, cl := range clients {
		for _, b := range append(cl.DiscoveredBrokers(), cl.SeedBrokers()...) {
			asking.Go(func() {
				if _, err := Topics(ctx, b); err != nil {
					_, _ = Topics(ctx, b) // whoever needs this broker reports the error
				}
			})
		}
	}
}

// Absent reports whether err is the metadata's word that a topic or partition does not exist. Any other error proves nothing.
func Absent(err error) bool {
	_, notHere := errors.AsType[notHereError](err)
	return !notHere && errors.Is(err, kerr.UnknownTopicOrPartition)
}

// Passing reports whether a later try may succeed: after an election, say, or with a broker that is back.
func Passing(err error) bool {
	if refused, ok := errors.AsType[*kerr.Error](err); ok {
		return refused.Retriable
	}
	return err != nil && !errors.Is(err, kgo.ErrClientClosed) && !errors.Is(err, logread.ErrBroken)
}

// firstPause is short, because clients may be waiting for the end of an election.
const firstPause = 20 * time.Millisecond

// Persist repeats try while its error is [Passing], until ctx ends. It returns the last error that the end of ctx has not
// caused, if there is one.
func Persist(ctx context.Context, try func() error) (last error) {
	for wait := backoff.New(firstPause, 250*time.Millisecond); ; {
		err := try()
		if !Passing(err) {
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
