package app

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// A front that starts without the destination opens to the source on an operator's word. The other listeners stay shut,
// and the ledger has the last word when it is back.
func TestFrontStartsWithoutTheDestination(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		dir := t.TempDir()
		t.Setenv("STATE_DIRECTORY", dir)
		src, dst := cluster(t, "S"), cluster(t, "D")
		var down atomic.Bool
		dst.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			if down.Load() {
				return nil, errors.New("down"), true
			}
			return nil, nil, false
		})
		r := configure(t, dst, "m", everything(src, "")+"instance: {id: one}\n")
		// shows returns the id of the cluster at an address, or "" if nothing responds there.
		shows := func(address string) string {
			cl := fakekafka.ClientAt(t, []string{address})
			defer cl.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			meta, _ := kadm.NewClient(cl).BrokerMetadata(ctx)
			return meta.Cluster
		}
		await := func(cluster string) {
			t.Helper()
			require.Eventually(t, func() bool {
				return shows(r.front) == cluster
			}, time.Minute, 20*time.Millisecond, "the front shows %s", cluster)
		}
		api, err := admin.NewClient(t.Host, r.admin, "")
		require.NoError(t, err)
		ask := func(q switchover.Request) (err error) {
			q.Mirror = "m"
			require.Eventually(t, func() bool {
				err = api.Post(t.Context(), switchover.PathSwitch, q, new(switchover.Report))
				return !errors.Is(err, admin.ErrUnreachable)
			}, time.Minute, 20*time.Millisecond)
			return err
		}

		r.start()
		await("S")
		require.ErrorContains(t, ask(switchover.Request{DestinationLost: true}), "has read the ledger")
		proofs := func() []string { found, _ := filepath.Glob(filepath.Join(dir, "front-*")); return found }
		require.Eventually(t, func() bool { return len(proofs()) > 0 }, time.Minute, 20*time.Millisecond)
		require.NoError(t, ask(switchover.Request{SourceLost: true}))
		await("D")
		require.Empty(t, proofs(), "nothing says any more that the clients are on the source")
		require.NoError(t, r.stop())

		down.Store(true)
		r.start()
		require.Empty(t, shows(r.front))
		require.NoError(t, ask(switchover.Request{DestinationLost: true}))
		await("S")
		require.Empty(t, shows(r.bootstrap))
		code, body := get(t, r.admin+"/readyz")
		require.Equal(t, http.StatusOK, code, strings.TrimSpace(body))

		down.Store(false)
		await("D")
	})
}
