// Package produce appends record batches to the destination unchanged, without a producer id.
//
// The pipeline's writers use an [Encoder] on their own connections. Failovers and the spool append with [SendOne]. [OutcomeOf] says what an
// error code means for the batch.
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

// Append is one batch to append to one partition of the destination, as part of a Produce request. [SendAll] stores the result in Base and
// Err.
type Append struct {
	partkey.Key
	Leader conns.Leader
	Batch  protocol.Batch

	Base int64
	Err  error
}

// SendOne appends one batch with acks=all. After any error, the batch may or may not be in the log.
func SendOne(
	ctx context.Context,
	c *kconn.Conn,
	l conns.Leader,
	topic string,
	p int32,
	raw protocol.Batch,
	timeout time.Duration,
) (base int64, err error) {
	x := &Append{Key: partkey.Of(topic, p), Leader: l, Batch: raw}
	if err := SendAll(ctx, c, timeout, x); err != nil {
		return 0, err
	}
	return x.Base, x.Err
}

// Decode decodes a Produce response. If the response is malformed, Decode closes the connection.
func Decode(c *kconn.Conn, version int16, body []byte) (*kmsg.ProduceResponse, error) {
	resp := kmsg.NewPtrProduceResponse()
	resp.Version = version
	if err := resp.ReadFrom(body); err != nil {
		c.Close()
		return nil, fmt.Errorf("%w: Produce v%d: %w", kconn.ErrBadResponse, version, err)
	}
	return resp, nil
}

// SendAll appends batches to several different partitions in one request, with acks=all. It returns the error of the request as a whole,
// and stores each partition's result in its Append.
func SendAll(ctx context.Context, c *kconn.Conn, timeout time.Duration, all ...*Append) error {
	hi := protocol.MaxVersion(protocol.KeyProduce)
	errMissing := fmt.Errorf("%w: Produce answer without the partition", kconn.ErrBadResponse)
	list := make([]Append, len(all))
	byKey := map[partkey.Key]*Append{}
	names := map[[16]byte]string{}
	for i, x := range all {
		if x.Leader.ID.IsZero() {
			hi = 12
		}
		list[i] = *x
		byKey[x.Key] = x
		names[x.Leader.ID] = x.Topic
		x.Err = errMissing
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
			switch x := byKey[partkey.Of(cmp.Or(t.Topic, names[t.TopicID]), a.Partition)]; {
			case x == nil:
			case OutcomeOf(a.ErrorCode) == Rejected:
				x.Err = RejectionError(a.ErrorCode, a.ErrorMessage, len(x.Batch))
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
