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

// A broker that enforces a quota answers at once, names a time in
// throttle_time_ms, and reads nothing from the connection for that time
// (KIP-219). A request sent earlier would spend its timeout in the socket, and a
// Produce that times out has an unknown outcome. So a Conn waits first.

// maxThrottle bounds the wait, so that one garbled answer can't silence a
// connection for weeks.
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

// Throttled reports whether resp is the answer of a broker that enforces a
// quota. Such an answer names no partition and says nothing about any log.
func Throttled(resp *kmsg.FetchResponse) bool {
	for i := range resp.Topics {
		if len(resp.Topics[i].Partitions) > 0 {
			return false
		}
	}
	return resp.ErrorCode == 0 && resp.ThrottleMillis > 0
}

// rawThrottle is ThrottleOf for an encoded answer. It decodes nothing for the
// usual answers to Fetch and Produce.
func rawThrottle(key, version int16, body []byte) time.Duration {
	switch {
	case key == int16(kmsg.Fetch) && version >= 1 && len(body) >= 4:
		return throttleTime(int32(binary.BigEndian.Uint32(body)))
	case key == int16(kmsg.Produce) && bytes.HasSuffix(body, []byte{0, 0, 0, 0, 0}):
		return 0 // the answer ends in the throttle time, or in that and a count of 0 tags
	}
	resp := kmsg.ResponseForKey(key)
	if resp == nil {
		return 0
	}
	resp.SetVersion(version)
	if resp.ReadFrom(body) != nil {
		return 0 // the caller decodes it too, and reports the error
	}
	return ThrottleOf(resp)
}

func (c *Conn) throttle(d time.Duration) {
	if d > 0 {
		c.mutedUntil = time.Now().Add(d)
	}
}

// WaitThrottle waits until the throttle time of the last answer is over. Request
// and RoundTripRaw call it themselves. A caller can call it first, to build its
// request from newer facts. The error wraps ErrNotSent; the connection stays open.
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
