package app

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// All of this is on the network of the test's context, so it works in a bubble and on real sockets.

// ports are n free ones in a row, as far as can be told.
func ports(t testing.TB, n int) int {
	t.Helper()
	for range 200 {
		p := 10_000 + rand.IntN(9_900) // below those that the kernel gives to connections, and other packages' tests take
		var lns []net.Listener
		var err error
		for i := 0; i < n && err == nil; i++ {
			var ln net.Listener
			ln, err = network.Of(t.Context()).Listen("tcp", fmt.Sprintf("127.0.0.1:%d", p+i))
			if err == nil {
				lns = append(lns, ln)
			}
		}
		for _, ln := range lns {
			require.NoError(t, ln.Close())
		}
		if err == nil {
			return p
		}
	}
	t.Fatal("no free ports in a row")
	return 0
}

func cluster(t testing.TB, id string) *kfake.Cluster {
	t.Helper()
	return fakekafka.Start(t, kfake.ClusterID(id))
}

func produce(t testing.TB, c *kfake.Cluster, topic string, n int) {
	t.Helper()
	cl, err := kgo.NewClient(fakekafka.Options(t, c.ListenAddrs())...)
	require.NoError(t, err)
	defer cl.Close()
	_, err = kadm.NewClient(cl).CreateTopic(t.Context(), 1, 1, nil, topic)
	if err != nil && !strings.Contains(err.Error(), "TOPIC_ALREADY_EXISTS") {
		require.NoError(t, err)
	}
	for range n {
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Value: []byte("x")}).FirstErr())
	}
}

// logBuffer takes the log of a process.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// running is a process that follows a configuration file.
type running struct {
	t                       testing.TB
	path, head              string
	admin, bootstrap, front string
	log                     logBuffer
	hup                     chan os.Signal
	ready                   chan struct{}
	stop                    func() error
}

// configure returns a process that has not been started. Its file ends with rest, and its second listener is the front
// of a mirror if frontOf names one.
func configure(t testing.TB, dst *kfake.Cluster, frontOf, rest string) *running {
	t.Helper()
	p := ports(t, 11)
	r := &running{
		t: t, path: filepath.Join(t.TempDir(), "lockstep.yaml"), hup: make(chan os.Signal, 1),
		bootstrap: fmt.Sprint("127.0.0.1:", p), front: fmt.Sprint("127.0.0.1:", p+5), admin: fmt.Sprint("http://127.0.0.1:", p+10),
	}
	r.head = fmt.Sprintf(`
listeners: [{address: %q, broker_ports: "%d-%d"}, {address: %q, broker_ports: "%d-%d", cutover: %q}]
destination: {bootstrap: [%q]}
admin: {address: "127.0.0.1:%d"}
`, r.bootstrap, p+1, p+4, r.front, p+6, p+9, frontOf, dst.ListenAddrs()[0], p+10)
	r.write(r.head + rest)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(r.log.String())
		}
	})
	return r
}

// start returns when the admin API listens.
func (r *running) start() *running {
	r.t.Helper()
	c, err := config.Load(r.path)
	require.NoError(r.t, err)
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.t.Context()))
	ready, done := make(chan struct{}), make(chan error, 1)
	go func() {
		done <- Run(ctx, c, Options{LogTo: &r.log, Ready: ready, Reload: &Reload{Path: r.path, Now: r.hup}})
	}()
	stop := sync.OnceValue(func() error { cancel(); return <-done })
	r.ready, r.stop = ready, stop
	r.t.Cleanup(func() { require.NoError(r.t, stop()) })
	require.Eventually(r.t, func() bool {
		conn, err := network.Of(ctx).DialContext(ctx, "tcp", c.Admin.Address)
		return err == nil && conn.Close() == nil
	}, time.Minute, 10*time.Millisecond)
	return r
}

func (r *running) awaitReady() *running {
	r.t.Helper()
	select {
	case <-r.ready:
	case <-time.After(time.Minute):
		r.t.Fatal("not ready")
	}
	return r
}

// serve returns a process without a front that is ready.
func serve(t testing.TB, dst *kfake.Cluster, rest string) *running {
	t.Helper()
	return configure(t, dst, "", rest).start().awaitReady()
}

// everything is the rest of a file whose mirror m selects all topics. more are further keys of the mirror.
func everything(src *kfake.Cluster, more string) string {
	return fmt.Sprintf("mirrors: [{name: m, source: {bootstrap: [%q]}, topics: {include: [\".*\"]}%s}]\nlimits: {drain_timeout: 100ms}\n",
		src.ListenAddrs()[0], more)
}

func (r *running) write(s string) {
	require.NoError(r.t, os.WriteFile(r.path+".new", []byte(s), 0o600))
	require.NoError(r.t, os.Rename(r.path+".new", r.path))
}

// change writes a new file and returns what the log says until it says what.
func (r *running) change(rest, what string) string {
	r.t.Helper()
	return r.changeTo(r.head+rest, what)
}

func (r *running) changeTo(file, what string) string {
	r.t.Helper()
	from := len(r.log.String())
	r.write(file)
	require.Eventually(r.t, func() bool {
		return strings.Contains(r.log.String()[from:], what)
	}, time.Minute, 5*time.Millisecond, "%s", what)
	return r.log.String()[from:]
}

// mirrored waits until a partition has come to an offset.
func (r *running) mirrored(topic string, position int) {
	r.t.Helper()
	want := []string{fmt.Sprintf(`"topic": %q`, topic), fmt.Sprintf(`"position": %d`, position), `"mirrored_by_this_instance": true`}
	require.Eventually(r.t, func() bool {
		_, body := get(r.t, r.admin+"/v1/status")
		for _, row := range strings.Split(body, `"mirror": `) {
			ok := true
			for _, w := range want {
				ok = ok && strings.Contains(row, w)
			}
			if ok {
				return true
			}
		}
		return false
	}, time.Minute, 50*time.Millisecond, "%s at %d\n%s", topic, position, r.log.String())
}

// send makes a request on a connection of its own.
func send(t testing.TB, method, url string, body []byte) (code int, answer string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, bytes.NewReader(body))
	require.NoError(t, err)
	req.Close = true
	req.Header.Set("Content-Type", "application/json")
	resp, err := network.Of(t.Context()).Transport().RoundTrip(req)
	require.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(b)
}

func get(t testing.TB, url string) (code int, answer string) {
	t.Helper()
	return send(t, http.MethodGet, url, nil)
}
