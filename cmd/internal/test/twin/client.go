package twin

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// clientID is the prefix of every test client's client id.
const clientID = "oracle"

// client is a minimal Kafka client that performs the test's actions against the only broker behind an address. It keeps its connection and
// its producer id for a whole test run, as an application would, and retries the errors that Kafka's clients retry.
type client struct {
	address string
	suffix  string // appended to clientID to form the client id
	conn    *oracle.Conn
	// retryUnknownTopic makes the client wait for an unknown topic or partition to appear. It is set if the plain cluster has the topic or
	// partition.
	retryUnknownTopic bool

	producer  *producer
	sequences map[partitionID]int32
	appended  map[string]int64 // by record value, the LogAppendTime from the Produce response
}

// partitionID identifies a partition by topic id instead of topic name, so that a topic which is deleted and created again counts as a new
// topic.
type partitionID struct {
	topic     [16]byte
	partition int32
}

func (c *client) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

// moveTo gives the client another address.
func (c *client) moveTo(address string) {
	if c.address != address {
		c.close()
		c.address = address
	}
}

// poll calls try until it returns nil.
func poll(ctx context.Context, try func() error) error {
	return plot.Poll(ctx, 300*time.Millisecond, try)
}

// sendOnce sends a request without retries, in the newest version that is not above limit.
func (c *client) sendOnce(ctx context.Context, req kmsg.Request, limit int16) (_ kmsg.Response, err error) {
	if c.conn == nil {
		c.conn, err = oracle.DialAs(ctx, c.address, clientID+c.suffix)
		if err != nil {
			return nil, err
		}
	}
	resp, err := c.conn.Do(ctx, req, limit)
	if err != nil || ctx.Err() != nil { // The connection is unusable once the context has ended.
		c.close()
	}
	return resp, err
}

// request sends a request, and retries it until the response has no error code, or has an error code that is not worth a retry. codes
// extracts the error codes from a response.
func request[R kmsg.Response](
	ctx context.Context,
	c *client,
	req kmsg.Request,
	limit int16,
	codes func(R) []int16,
) (response R, err error) {
	err = poll(ctx, func() error {
		resp, err := c.sendOnce(ctx, req, limit)
		if err != nil {
			return err
		}
		response = resp.(R)
		for _, code := range codes(response) {
			if err := kerr.ErrorForCode(code); err != nil {
				return c.markFinal(err)
			}
		}
		return nil
	})
	return response, err
}

// markFinal marks a broker's error as final, which ends the polling, unless a retry could succeed.
func (c *client) markFinal(err error) error {
	switch {
	case isUnknownTopic(err) && !c.retryUnknownTopic:
		return plot.Final(err) // Kafka calls this error retriable, but the client doesn't expect the topic to appear.
	case !kerr.IsRetriable(err) && !errors.Is(err, kerr.ConcurrentTransactions):
		// CONCURRENT_TRANSACTIONS is retried although it is not marked retriable, because it ends when the markers are written.
		return plot.Final(err)
	}
	return err
}

func isUnknownTopic(err error) bool {
	return errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID)
}

// codesOf collects an error code from each element.
func codesOf[T any](list []T, code func(T) int16) (codes []int16) {
	for _, x := range list {
		codes = append(codes, code(x))
	}
	return codes
}

// outcome describes an action's result as a client sees it: success, the name of a Kafka error, or no response.
func outcome(err error) string {
	if e, ok := errors.AsType[*kerr.Error](err); ok {
		return e.Message
	}
	if err != nil {
		return "no answer (" + err.Error() + ")"
	}
	return "success"
}

// topics returns the metadata of all topics.
func (c *client) topics(ctx context.Context) (map[string]kmsg.MetadataResponseTopic, error) {
	resp, err := request(ctx, c, kmsg.NewPtrMetadataRequest(), 12, func(r *kmsg.MetadataResponse) (codes []int16) {
		for _, t := range r.Topics {
			codes = append(append(codes, t.ErrorCode),
				codesOf(t.Partitions, func(p kmsg.MetadataResponseTopicPartition) int16 { return p.ErrorCode })...)
		}
		return codes
	})
	if err != nil {
		return nil, err
	}
	topics := map[string]kmsg.MetadataResponseTopic{}
	for _, t := range resp.Topics {
		topics[*t.Topic] = t
	}
	return topics, nil
}

// topic returns a topic's metadata. If the topic doesn't have the given partition, topic treats that as UNKNOWN_TOPIC_OR_PARTITION.
func (c *client) topic(ctx context.Context, name string, partition int32) (t kmsg.MetadataResponseTopic, err error) {
	err = poll(ctx, func() error {
		all, err := c.topics(ctx)
		t = all[name]
		if err == nil && int(partition) >= len(t.Partitions) {
			return c.markFinal(kerr.UnknownTopicOrPartition)
		}
		return err
	})
	return t, err
}

// awaitCoordinator waits until FindCoordinator succeeds for a key. A real broker creates its internal topics at the first such request.
func (c *client) awaitCoordinator(ctx context.Context, kind int8, key string) error {
	req := &kmsg.FindCoordinatorRequest{CoordinatorType: kind, CoordinatorKey: key}
	_, err := request(ctx, c, req, 3, func(r *kmsg.FindCoordinatorResponse) []int16 { return []int16{r.ErrorCode} })
	return err
}

// isInternal reports whether a topic or group belongs to Kafka or to Lockstep.
func isInternal(name string) bool { return strings.HasPrefix(name, "__") }
