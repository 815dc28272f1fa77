package kconn

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestRawThrottleOfEveryVersion(t *testing.T) {
	for _, millis := range []int32{0, 1, 256, 65536} {
		for v := int16(3); v <= 13; v++ {
			for _, resp := range []kmsg.Response{
				&kmsg.FetchResponse{Version: v, ThrottleMillis: millis},
				&kmsg.ProduceResponse{Version: v, ThrottleMillis: millis},
				&kmsg.ProduceResponse{Version: v, ThrottleMillis: millis, Brokers: []kmsg.ProduceResponseBroker{{Host: "h", Port: 9216}}},
			} {
				require.Equal(t, time.Duration(millis)*time.Millisecond, rawThrottle(resp.Key(), v, resp.AppendTo(nil)), "%+v", resp)
			}
		}
	}
}

func TestNothingIsSentWhileThrottled(t *testing.T) {
	cluster := fakekafka.Start(t, kfake.NumBrokers(1))
	req := &kmsg.FetchRequest{Version: 12}
	for _, send := range []func(context.Context, *Conn) error{
		func(ctx context.Context, c *Conn) error { _, err := c.Request(ctx, req); return err },
		func(ctx context.Context, c *Conn) error {
			_, err := c.RoundTripRaw(ctx, req.Key(), 12, net.Buffers{req.AppendTo(nil)}, 0)
			return err
		},
	} {
		cluster.ControlKey(req.Key(), func(kmsg.Request) (kmsg.Response, error, bool) {
			return &kmsg.FetchResponse{Version: 12, ThrottleMillis: 300_000}, nil, true
		})
		c, err := dial(t, &Dialer{}, cluster.ListenAddrs()[0])
		require.NoError(t, err)
		require.NoError(t, send(t.Context(), c))
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		require.ErrorIs(t, send(ctx, c), ErrNotSent)
		cancel()
		c.mutedUntil = time.Now()
		metadata(t, c)
	}
}
