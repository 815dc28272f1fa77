//go:build long

//test:part mirror

package e2e_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// registry is a running Karapace.
type registry struct {
	*testkafka.Process
	t    *testing.T
	addr string
}

// karapace starts a registry with the settings of docs/how-to/schema-registry.md.
func karapace(t *testing.T, bootstrap, topic string, standby bool) *registry {
	t.Helper()
	ports, err := testkafka.ReservePorts(1)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	host, port, err := net.SplitHostPort(ports.Addr(0))
	require.NoError(t, err)
	cmd := exec.Command(os.Getenv("LOCKSTEP_KARAPACE"), "-m", "karapace")
	log := filepath.Join(t.TempDir(), "karapace.log")
	cmd.Env = []string{
		"KARAPACE_KARAPACE_REGISTRY=true", "KARAPACE_HOST=" + host, "KARAPACE_ADVERTISED_HOSTNAME=" + host, "KARAPACE_PORT=" + port,
		"KARAPACE_BOOTSTRAP_URI=" + bootstrap, "KARAPACE_TOPIC_NAME=" + topic, "KARAPACE_GROUP_ID=" + topic, "KARAPACE_CLIENT_ID=k" + port,
		"KARAPACE_LOG_LEVEL=INFO", fmt.Sprint("KARAPACE_MASTER_ELIGIBILITY=", !standby),
	}
	p, err := testkafka.StartProcess(cmd, log)
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = p.Kill()
		if t.Failed() {
			said, _ := os.ReadFile(log)
			t.Logf("%s", said[max(len(said)-4000, 0):])
		}
	})
	return &registry{p, t, ports.Addr(0)}
}

// answers waits until the registry accepts a request, and returns the response.
func (r *registry) answers(ctx context.Context, method, path, body string) (answer string) {
	r.t.Helper()
	until(ctx, r.t, "the registry accepts "+method+" "+path, func() bool {
		req, err := http.NewRequestWithContext(ctx, method, "http://"+r.addr+path, strings.NewReader(body))
		require.NoError(r.t, err)
		req.Close = true
		req.Header.Set("Content-Type", "application/vnd.schemaregistry.v1+json")
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return false
		}
		defer func() { _ = resp.Body.Close() }()
		text, err := io.ReadAll(resp.Body)
		answer = string(text)
		return err == nil && resp.StatusCode == http.StatusOK
	})
	return answer
}

// registers demands that the n-th schema gets the id n.
func (r *registry) registers(ctx context.Context, n int) {
	r.t.Helper()
	schema := fmt.Sprintf(`{"schema":"{\"type\":\"record\",\"name\":\"r%d\",\"fields\":[]}"}`, n)
	require.JSONEq(r.t, fmt.Sprintf(`{"id":%d}`, n), r.answers(ctx, http.MethodPost, fmt.Sprintf("/subjects/s%d/versions", n), schema))
}

func (r *registry) knows(ctx context.Context, ids ...int) {
	r.t.Helper()
	for _, n := range ids {
		require.Contains(r.t, r.answers(ctx, http.MethodGet, fmt.Sprint("/schemas/ids/", n), ""), fmt.Sprintf(`\"r%d\"`, n))
	}
}

// The steps of docs/how-to/schema-registry.md keep every schema's id.
func TestKarapace(t *testing.T) {
	testkafka.Require(t)
	if os.Getenv("LOCKSTEP_KARAPACE") == "" {
		testkafka.Skip(t, "Karapace, which no package registry has. Run `pip install git+https://github.com/Aiven-Open/karapace@6.2.0` "+
			"in a virtual environment, and put the path of its python into LOCKSTEP_KARAPACE")
	}
	begin := func(t *testing.T, topic string, front bool) (ctx context.Context, l *e2e.Lockstep, active, standby *registry) {
		ctx, src := withTimeout(t, 5*time.Minute), sharedSource(t)
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, map[string]string{"cleanup.policy": "compact"}))
		l = e2e.Start(t, &binary, e2e.Setup{
			Older:       e2e.ShowsTheCopy,
			Source:      src,
			Destination: destination(t, 1),
			Include:     []string{topic},
			Front:       front,
		})
		l.WaitState(ctx, topic, 1, "MIRRORING")
		at := src.Bootstrap()
		if front {
			at = l.Front()
		}
		active, standby = karapace(t, at, topic, false), karapace(t, l.Bootstrap(), topic, true)
		active.registers(ctx, 1)
		active.registers(ctx, 2)
		standby.knows(ctx, 1, 2)
		return ctx, l, active, standby
	}
	t.Run("switch", func(t *testing.T) {
		ctx, l, active, standby := begin(t, "_schemas-switch", true)
		l.Switch(ctx)
		active.registers(ctx, 3)
		standby.knows(ctx, 1, 2, 3)
	})
	t.Run("failover", func(t *testing.T) {
		const topic = "_schemas-failover"
		ctx, l, active, standby := begin(t, topic, false)
		require.NoError(t, active.Kill())
		out, code := l.CLI(ctx, "failover", "--topic", topic)
		require.Zero(t, code, out)
		require.NoError(t, standby.Kill())
		promoted := karapace(t, l.Bootstrap(), topic, false)
		promoted.registers(ctx, 3)
		promoted.knows(ctx, 1, 2, 3)
	})
}
