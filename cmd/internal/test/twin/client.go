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

// clientID begins the id of every client.
const clientID = "oracle"

// client speaks to the only broker behind an address. It keeps its connection and its producer id for a whole history,
// as an application would, and retries what Kafka's clients retry.
type client struct {
	address string
	suffix  string // of its id
	conn    *oracle.Conn
	// insist makes it wait for a topic or partition that is unknown, because the plain cluster has it.
	insist bool

	producer  *producer
	sequences map[place]int32
	appended  map[string]int64 // the broker's time for each value, where an answer has told one
}

// place is a partition of a topic, which is its id and not its name.
type place struct {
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

// once sends a request in the newest version up to a limit.
func (c *client) once(ctx context.Context, req kmsg.Request, limit int16) (_ kmsg.Response, err error) {
	if c.conn == nil {
		c.conn, err = oracle.DialAs(ctx, c.address, clientID+c.suffix)
		if err != nil {
			return nil, err
		}
	}
	resp, err := c.conn.Do(ctx, req, limit)
	if err != nil || ctx.Err() != nil { // the end of the context spoils the connection
		c.close()
	}
	return resp, err
}

// ask repeats a request until the answer has no error codes, or one that will not pass.
func ask[R kmsg.Response](ctx context.Context, c *client, req kmsg.Request, limit int16, codes func(R) []int16) (answer R, err error) {
	err = poll(ctx, func() error {
		resp, err := c.once(ctx, req, limit)
		if err != nil {
			return err
		}
		answer = resp.(R)
		for _, code := range codes(answer) {
			if err := kerr.ErrorForCode(code); err != nil {
				return c.sorted(err)
			}
		}
		return nil
	})
	return answer, err
}

// sorted marks a broker's error as final unless it is worth another try.
func (c *client) sorted(err error) error {
	switch {
	case unknown(err) && !c.insist:
		return plot.Final(err) // Kafka calls this error retriable, but the client doesn't expect the topic to appear.
	case !kerr.IsRetriable(err) && !errors.Is(err, kerr.ConcurrentTransactions):
		return plot.Final(err) // CONCURRENT_TRANSACTIONS is the exception, because it ends when the markers are written.
	}
	return err
}

func unknown(err error) bool {
	return errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID)
}

// codesOf collects an error code from each element.
func codesOf[T any](list []T, code func(T) int16) (codes []int16) {
	for _, x := range list {
		codes = append(codes, code(x))
	}
	return codes
}

// outcome is what a client learns from an act.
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
	resp, err := ask(ctx, c, kmsg.NewPtrMetadataRequest(), 12, func(r *kmsg.MetadataResponse) (codes []int16) {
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

// topic returns the metadata of a topic that has a certain partition.
func (c *client) topic(ctx context.Context, name string, partition int32) (t kmsg.MetadataResponseTopic, err error) {
	err = poll(ctx, func() error {
		all, err := c.topics(ctx)
		t = all[name]
		if err == nil && int(partition) >= len(t.Partitions) {
			return c.sorted(kerr.UnknownTopicOrPartition)
		}
		return err
	})
	return t, err
}

// coordinator waits for a coordinator. A real broker makes its internal topics at the first such question.
func (c *client) coordinator(ctx context.Context, kind int8, key string) error {
	req := &kmsg.FindCoordinatorRequest{CoordinatorType: kind, CoordinatorKey: key}
	_, err := ask(ctx, c, req, 3, func(r *kmsg.FindCoordinatorResponse) []int16 { return []int16{r.ErrorCode} })
	return err
}

// internal reports whether a topic or group belongs to Kafka or to Lockstep.
func internal(name string) bool { return strings.HasPrefix(name, "__") }
