package proxy

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// twoKafkas is a front between two clusters, real ones or kfake. No mirror runs, so each record stays where it was written.
type twoKafkas struct {
	*frontRig
	direct [2]string // by side
}

func (k twoKafkas) kgo(addr string, opts ...kgo.Opt) *kgo.Client {
	quick := []kgo.Opt{
		kgo.SeedBrokers(addr), kgo.MetadataMinAge(10 * time.Millisecond), kgo.RetryBackoffFn(func(int) time.Duration {
			return 50 * time.Millisecond
		}),
	}
	cl, err := kgo.NewClient(append(quick, opts...)...)
	require.NoError(k.t, err)
	k.t.Cleanup(cl.Close)
	return cl
}

func (k twoKafkas) send(cl *kgo.Client, value string) error {
	ctx, cancel := context.WithTimeout(k.t.Context(), testPatience)
	defer cancel()
	return cl.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr()
}

// factConn sends requests in the version they say.
type factConn struct {
	t testing.TB
	c net.Conn
}

func dialFacts(t testing.TB, addr string) *factConn {
	c, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return &factConn{t, c}
}

func factAsk[R kmsg.Response](r *factConn, q kmsg.Request) R {
	frame := protocol.AppendRequestHeader(make([]byte, 4), q.Key(), q.GetVersion(), 1, []byte("facts"))
	frame = q.AppendTo(frame)
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
	require.NoError(r.t, r.c.SetDeadline(time.Now().Add(time.Minute)))
	_, err := r.c.Write(frame)
	require.NoError(r.t, err)
	var size [4]byte
	_, err = io.ReadFull(r.c, size[:])
	require.NoError(r.t, err)
	body := make([]byte, binary.BigEndian.Uint32(size[:]))
	_, err = io.ReadFull(r.c, body)
	require.NoError(r.t, err)
	_, n, err := protocol.ParseResponseHeader(q.Key(), q.GetVersion(), body)
	require.NoError(r.t, err)
	resp := q.ResponseKind()
	require.NoError(r.t, resp.ReadFrom(body[n:]))
	return resp.(R)
}
