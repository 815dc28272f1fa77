// Package produce appends record batches to the destination as they are, without a producer id.
//
// The pipeline's writers use an [Encoder] on their own connections. Stops and the spool append with [One].
// [OutcomeOf] says what an error code means for the batch.
package produce

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Append is one batch for one partition. [Each] stores its outcome in Base and Err.
type Append struct {
	partkey.Key
	At    conns.Leader
	Batch protocol.Batch

	Base int64
	Err  error
}

// One appends one batch with acks=all. Any error leaves open whether it has landed.
func One(
	ctx context.Context,
	c *kconn.Conn,
	l conns.Leader,
	topic string,
	p int32,
	raw protocol.Batch,
	timeout time.Duration,
) (base int64, err error) {
	x := &Append{Key: partkey.Of(topic, p), At: l, Batch: raw}
	if err := Each(ctx, c, timeout, x); err != nil {
		return 0, err
	}
	return x.Base, x.Err
}

// Decode reads the answer to a Produce. It closes a connection whose answer makes no sense.
func Decode(c *kconn.Conn, version int16, body []byte) (*kmsg.ProduceResponse, error) {
	resp := kmsg.NewPtrProduceResponse()
	resp.Version = version
	if err := resp.ReadFrom(body); err != nil {
		c.Close()
		return nil, fmt.Errorf("%w: Produce v%d: %w", kconn.ErrNonsense, version, err)
	}
	return resp, nil
}

// Each is One for different partitions in one request. It returns the request's error, and stores each
// partition's outcome in its element.
func Each(ctx context.Context, c *kconn.Conn, timeout time.Duration, all ...*Append) error {
	hi := protocol.MaxVersion(protocol.KeyProduce)
	unanswered := fmt.Errorf("%w: Produce answer without the partition", kconn.ErrNonsense)
	list := make([]Append, len(all))
	asked := map[partkey.Key]*Append{}
	names := map[[16]byte]string{}
	for i, x := range all {
		if x.At.ID.IsZero() {
			hi = 12
		}
		list[i] = *x
		asked[x.Key] = x
		names[x.At.ID] = x.Topic
		x.Err = unanswered
	}
	v, err := c.Version(int16(kmsg.Produce), 3, hi)
	if err != nil {
		return err
	}
	slices.SortStableFunc(list, func(a, b Append) int { return strings.Compare(a.Topic, b.Topic) })
	var enc Encoder
	buf, err := c.RoundTripRaw(ctx, int16(kmsg.Produce), v, enc.Encode(v, -1, int32(timeout.Milliseconds()), list), timeout)
	if err != nil {
		return err
	}
	defer buf.Release()
	resp, err := Decode(c, v, buf.Bytes())
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, a := range t.Partitions {
			switch x := asked[partkey.Of(cmp.Or(t.Topic, names[t.TopicID]), a.Partition)]; {
			case x == nil:
			case OutcomeOf(a.ErrorCode) == Rejected:
				x.Err = Rejection(a.ErrorCode, a.ErrorMessage, len(x.Batch))
			case a.ErrorCode != 0:
				x.Err = fmt.Errorf("produce: %w", kerr.ErrorForCode(a.ErrorCode))
			default:
				x.Base = a.BaseOffset
				x.Err = nil
			}
		}
	}
	return nil
}
