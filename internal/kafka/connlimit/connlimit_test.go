package connlimit

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestATrialAtASilentBrokerEndsAfterItsPatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, unread := net.Pipe()
		defer func() { _ = unread.Close() }()
		d := &kconn.Dialer{DialFunc: func(context.Context, string, string) (net.Conn, error) { return own, nil }}
		began := time.Now()
		require.True(t, new(Watch).IsReached(t.Context(), d.Init(), "broker:9092", 3*time.Second))
		require.Equal(t, 3*time.Second, time.Since(began))
	})
}

func TestTrialsGoOnUntilOneIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, unread := net.Pipe()
		defer func() { _ = unread.Close() }()
		d := &kconn.Dialer{
			DialFunc:          func(context.Context, string, string) (net.Conn, error) { return own, nil },
			UnansweredClients: func() uint64 { return 1 },
		}
		var w Watch
		require.True(t, w.TrialIsDue(d))
		require.True(t, w.IsReached(t.Context(), d.Init(), "broker:9092", 3*time.Second))
		require.True(t, w.TrialIsDue(d), "the client may still be waiting")
		time.Sleep(time.Minute)
		require.False(t, w.TrialIsDue(d), "the second trial was not turned away")
	})
}

func TestATrialDoesNotLogIn(t *testing.T) {
	cluster := fakekafka.Start(t, kfake.NumBrokers(1), kfake.EnableSASL(), kfake.Superuser("PLAIN", "lockstep", "secret"))
	asked := false
	login := plain.Plain(func(context.Context) (plain.Auth, error) {
		asked = true
		return plain.Auth{}, errors.New("no password")
	})
	d := &kconn.Dialer{SASL: []sasl.Mechanism{login}}
	require.False(t, new(Watch).IsReached(t.Context(), d.Init(), cluster.ListenAddrs()[0], time.Minute))
	require.False(t, asked)
}
