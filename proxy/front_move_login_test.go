package proxy

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// The client sends its login byte by byte, and the front moves between the two messages.
func TestAMoveLetsALoginFinish(t *testing.T) {
	proxytest.LeakCheck(t)
	login, table := scram.Auth{User: "app", Pass: "pw"}.AsSha256Mechanism(), &needs.Table{}
	cluster := func(id string) []string {
		return fakeCluster(t, id, 1, kfake.EnableSASL(), kfake.Superuser(login.Name(), "app", "pw")).ListenAddrs()
	}
	r := frontBetween(t, nil, cluster("new"), func(o *Options) {
		o.ClientOptions, o.Needs = []kgo.Opt{kgo.SASL(login)}, table
		o.Sources["m"] = Source{Bootstrap: cluster("old"), ClientOptions: o.ClientOptions}
	})
	c, corr := dialRaw(t, r.p), int32(0)
	ask := func(q kmsg.Request) []byte {
		for piece := range slices.Chunk(request(q.Key(), q.GetVersion(), corr, nil, q.AppendTo(nil)), 1) {
			c.send(piece)
		}
		corr++
		_, body := c.answer()
		return body
	}
	ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: login.Name()})
	session, token, err := login.Authenticate(t.Context(), "")
	for done := false; !done && err == nil; {
		var answer kmsg.SASLAuthenticateResponse
		require.NoError(t, answer.ReadFrom(ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: token})))
		done, token, err = session.Challenge(answer.SASLAuthBytes)
		r.Open(epoch.SideDestination, 0)
	}
	require.NoError(t, err)
	require.Empty(t, c.ended(), "the login does not outlive the move (W14)")
	require.True(t, slices.ContainsFunc(table.Seen(time.Now()).Rows, func(r needs.Row) bool {
		return r.Kind == needs.LogsIn && r.User == "app" && r.Refusal == ""
	}))
}
