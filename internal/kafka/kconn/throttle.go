package kconn

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// A broker that enforces a quota responds at once, with a time in throttle_time_ms. It then reads nothing from the connection for that time
// (KIP-219). A request that is sent during that time could time out in the socket, and a Produce that times out has an unknown outcome. So
// a Conn waits for the throttle time before it sends the next request.

// maxThrottle caps the throttle time, so that one garbled response can't block a connection for weeks.
const maxThrottle = 10 * time.Minute

// ThrottleOf returns how long the client must wait after resp before it sends the next request.
func ThrottleOf(resp kmsg.Response) time.Duration {
	t, ok := resp.(kmsg.ThrottleResponse)
	if !ok {
		return 0
	}
	millis, _ := t.Throttle()
	return throttleTime(millis)
}

func throttleTime(millis int32) time.Duration {
	return min(time.Duration(max(millis, 0))*time.Millisecond, maxThrottle)
}

// Throttled reports whether resp is the empty Fetch response of a broker that enforces a quota. Such a response contains no partition, so
// it gives no information about any log.
func Throttled(resp *kmsg.FetchResponse) bool {
	for i := range resp.Topics {
		if len(resp.Topics[i].Partitions) > 0 {
			return false
		}
	}
	return resp.ErrorCode == 0 && resp.ThrottleMillis > 0
}

// rawThrottle is like ThrottleOf, for an encoded response. For the usual Fetch and Produce responses, it finds the throttle time without
// decoding them.
func rawThrottle(key, version int16, body []byte) time.Duration {
	switch {
	case key == int16(kmsg.Fetch) && version >= 1 && len(body) >= 4:
		return throttleTime(int32(binary.BigEndian.Uint32(body)))
	case key == int16(kmsg.Produce) && bytes.HasSuffix(body, []byte{0, 0, 0, 0, 0}):
		return 0 // the throttle time is 0, because a Produce response ends with that field, perhaps followed by a tag count of 0
	}
	resp := kmsg.ResponseForKey(key)
	if resp == nil {
		return 0
	}
	resp.SetVersion(version)
	if resp.ReadFrom(body) != nil {
		return 0 // the caller also decodes the response, and reports the error
	}
	return ThrottleOf(resp)
}

func (c *Conn) throttle(d time.Duration) {
	if d > 0 {
		c.mutedUntil = time.Now().Add(d)
	}
}

// WaitThrottle waits until the throttle time of the last response is over. Request and RoundTripRaw call it themselves. A caller can call
// it earlier, to build its request from the data that is current after the wait. If ctx ends, the error wraps ErrNotSent, and the
// connection stays open.
func (c *Conn) WaitThrottle(ctx context.Context) error {
	if c.mutedUntil.IsZero() {
		return nil
	}
	if !backoff.Sleep(ctx, time.Until(c.mutedUntil)) {
		return fmt.Errorf("%w: broker %s throttles client id %q, which is over its quota: %w",
			ErrNotSent, c.addr, c.d.ClientID, context.Cause(ctx))
	}
	c.mutedUntil = time.Time{}
	return nil
}
