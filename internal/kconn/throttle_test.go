package kconn

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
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
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1))
	require.NoError(t, err)
	defer cluster.Close()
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

// tieredLog is a log with high watermark 100.
type tieredLog struct {
	local, last int64 // where the local log begins, and where records end
	takes       int32 // the wait in ms that a remote read needs
	throttled   int   // so many answers are throttled first
}

func (l *tieredLog) Request(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
	q, ok := req.(*kmsg.FetchRequest)
	if !ok {
		return &kmsg.ListOffsetsResponse{Version: 8, Topics: []kmsg.ListOffsetsResponseTopic{{Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: l.local}}}}}, nil
	}
	if l.throttled--; l.throttled >= 0 {
		return &kmsg.FetchResponse{ThrottleMillis: 1}, nil
	}
	a := kmsg.NewFetchResponseTopicPartition()
	a.HighWatermark = 100
	if at := q.Topics[0].Partitions[0].FetchOffset; at < l.last && (at >= l.local || q.MaxWaitMillis >= l.takes) {
		a.RecordBatches = []byte{byte(at)}
	}
	return &kmsg.FetchResponse{Topics: []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{a}}}}, nil
}

func TestFetchOneKnowsAnEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, c := range map[string]struct {
			log  tieredLog
			want []byte
			err  error
		}{
			"throttled":      {tieredLog{last: 100, throttled: 3}, []byte{7}, nil},
			"late":           {tieredLog{local: 50, last: 100, takes: 900}, []byte{7}, nil},
			"all is remote":  {tieredLog{local: 100, last: 100, takes: 900}, []byte{7}, nil},
			"never":          {tieredLog{local: 100, last: 100, takes: 1 << 30}, nil, ErrWithheld},
			"a cleaned tail": {tieredLog{last: 5}, nil, nil},
		} {
			a, err := FetchOne(t.Context(), &c.log, &kmsg.FetchRequest{Topics: []kmsg.FetchRequestTopic{{Partitions: []kmsg.FetchRequestTopicPartition{{FetchOffset: 7}}}}})
			require.ErrorIs(t, err, c.err, name)
			if err == nil {
				require.Equal(t, c.want, a.RecordBatches, name)
			}
		}
	})
}
