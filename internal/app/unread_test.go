package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/operate/admin"
	"github.com/lockstep-kafka/lockstep/internal/operate/cutover"
)

// A front that starts without the destination opens to the source on an operator's word. The other listeners stay shut,
// and the ledger has the last word when it is back.
func TestFrontStartsWithoutTheDestination(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("STATE_DIRECTORY", dir)
	src, dst := cluster(t, "S"), cluster(t, "D")
	var down atomic.Bool
	dst.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
		if dst.KeepControl(); down.Load() {
			return nil, errors.New("down"), true
		}
		return nil, nil, false
	})
	p := ports(t, 11)
	c, err := config.Parse(fmt.Appendf(nil, `
listeners: [{address: "127.0.0.1:%d", broker_ports: "%d-%d", cutover: m}, {address: "127.0.0.1:%d", broker_ports: "%d-%d"}]
destination: {bootstrap: [%q]}
mirrors: [{name: m, source: {bootstrap: [%q]}, topics: {include: [".*"]}}]
admin: {address: "127.0.0.1:%d"}
instance: {id: one}
limits: {drain_timeout: 100ms}
`, p, p+3, p+6, p+1, p+7, p+10, dst.ListenAddrs()[0], src.ListenAddrs()[0], p+2))
	require.NoError(t, err)
	run := func() (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- Run(ctx, c, Options{LogTo: io.Discard}) }()
		stop = sync.OnceFunc(func() { cancel(); require.NoError(t, <-done) })
		t.Cleanup(stop)
		return stop
	}
	// shows returns the id of the cluster at a port, or "" if nothing answers there.
	shows := func(port int) string {
		cl, err := kgo.NewClient(kgo.SeedBrokers(fmt.Sprint("127.0.0.1:", port)))
		require.NoError(t, err)
		defer cl.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		meta, _ := kadm.NewClient(cl).BrokerMetadata(ctx)
		return meta.Cluster
	}
	await := func(cluster string) {
		t.Helper()
		require.Eventually(t, func() bool { return shows(p) == cluster }, time.Minute, 20*time.Millisecond, "the front shows %s", cluster)
	}
	api, err := admin.NewClient(network.OS{}, c.Admin.Address, "")
	require.NoError(t, err)
	ask := func(r cutover.Request) (err error) {
		r.Mirror = "m"
		require.Eventually(t, func() bool {
			err = api.Post(t.Context(), cutover.PathSwitch, r, new(cutover.Report))
			return !errors.Is(err, admin.ErrUnreachable)
		}, time.Minute, 20*time.Millisecond)
		return err
	}

	stop := run()
	await("S")
	require.ErrorContains(t, ask(cutover.Request{DestinationLost: true}), "has read the ledger")
	proofs := func() []string { found, _ := filepath.Glob(filepath.Join(dir, "front-*")); return found }
	require.Eventually(t, func() bool { return len(proofs()) > 0 }, time.Minute, 20*time.Millisecond)
	require.NoError(t, ask(cutover.Request{SourceLost: true}))
	await("D")
	require.Empty(t, proofs(), "nothing says any more that the clients are on the source")
	stop()

	down.Store(true)
	run()
	require.Empty(t, shows(p))
	require.NoError(t, ask(cutover.Request{DestinationLost: true}))
	await("S")
	require.Empty(t, shows(p+1))
	code, body := get(t, "http://"+c.Admin.Address+"/readyz")
	require.Equal(t, http.StatusOK, code, strings.TrimSpace(body))

	down.Store(false)
	await("D")
}
