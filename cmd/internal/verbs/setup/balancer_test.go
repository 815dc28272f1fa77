package setup

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testhaproxy"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func TestHostsAreChecked(t *testing.T) {
	for hosts, want := range map[string]string{
		"primary=a":               "each cluster needs instances",
		"primary=a b":             "each cluster needs instances",
		"old=a standby=b":         "write primary= or standby=",
		"primary=a standby=A":     "names A twice",
		"a:9092":                  "without a port",
		"a,":                      "not a machine's name",
		"0.0.0.0":                 "not a machine's name",
		"a\n\tbind\t:1":           "not a machine's name",
		"$HOME":                   "not a machine's name",
		"primary=a standby=b c,d": "each cluster needs instances",
	} {
		o := options(t, "a:1", "b:1")
		o.Standby = true
		o.Offline = true
		o.Hosts = strings.Split(hosts, " ")
		_, err := Run(t.Context(), o)
		require.ErrorContains(t, err, want, hosts)
		require.Len(t, tree(t, o), 1, "nothing is written")
	}
}

func TestHAProxyTakesEveryFile(t *testing.T) {
	haproxy := testhaproxy.Path(t)
	for _, c := range []struct {
		address, hosts string
		files          []string
	}{
		{"kafka.example:9092", "old=127.0.0.2,localhost new=::1", []string{"lockstep-haproxy-old.cfg", "lockstep-haproxy-new.cfg"}},
		{"[2001:db8::1]:9092", "::1,127.0.0.2", []string{"lockstep-haproxy.cfg"}},
		{"localhost:19092", "127.0.0.2", []string{"lockstep-haproxy.cfg"}},
	} {
		o := options(t, "a:1", "b:1")
		o.Offline = true
		o.Address = c.address
		o.Hosts = strings.Fields(c.hosts)
		r, _ := run(t, o)
		require.Len(t, r.Sites, len(c.files))
		for i, site := range r.Sites {
			require.Equal(t, c.files[i], filepath.Base(site.Balancer))
			out, err := exec.CommandContext(t.Context(), haproxy, "-dW", "-c", "-f", site.Balancer).CombinedOutput()
			require.NoError(t, err, "%s", out)
		}
		require.NoError(t, os.Remove(o.Path))
		_, err := Run(t.Context(), o)
		require.ErrorContains(t, err, c.files[0]+" exists")
	}
}

// standIn has an instance's real health port. On its other ports it says who it is, and then echoes.
type standIn struct {
	link   relay.Link // to the health port
	ending atomic.Bool
}

func startStandIn(t *testing.T, name, host string) *standIn {
	s := &standIn{}
	var health net.Listener
	server, err := admin.New(admin.Options{Address: host + ":0", HealthAddress: host + ":0", Ready: func() error {
		if s.ending.Load() {
			return admin.ErrShuttingDown
		}
		return nil
	}, Listen: func(network, address string) (_ net.Listener, err error) {
		health, err = net.Listen(network, address) // it is opened last
		return health, err
	}})
	require.NoError(t, err)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { _ = server.Run(t.Context()) })
	_, err = (&relay.Relay{Carry: s.link.Carry}).Listen(t, host+":9645", health.Addr().String())
	require.NoError(t, err)
	t.Cleanup(s.link.Resume)
	for _, port := range []string{"19092", "19107"} {
		_, err = (&relay.Relay{Carry: func(client, _ net.Conn) {
			_, _ = fmt.Fprintln(client, name+":"+port)
			_, _ = io.Copy(struct{ io.Writer }{client}, client)
		}}).Listen(t, host+":"+port, server.Addr().String())
		require.NoError(t, err)
	}
	resp, err := http.Get("http://" + host + ":9645/metrics")
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, http.StatusNotFound, resp.StatusCode, "a balancer reaches nothing else")
	return s
}

// The generated file runs as it is.
func TestHAProxyPrefersItsSiteAndDropsAHungInstance(t *testing.T) {
	haproxy := testhaproxy.Path(t)
	ports, err := testkafka.ReservePorts(1) // it stands for loopback addresses that no other test has
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	host := func(n int) string { return fmt.Sprintf("127.%d.%d.%d", ports.First>>8, ports.First&255, n) }
	one, two := startStandIn(t, "one", host(2)), startStandIn(t, "two", host(3))
	startStandIn(t, "far", host(4))
	o := options(t, "a:1", "b:1")
	o.Standby, o.Offline, o.Address = true, true, host(1)+":19092"
	o.Hosts = []string{"standby=" + host(2) + "," + host(3), "primary=" + host(4)}
	r, c := run(t, o)
	require.Equal(t, "0.0.0.0:9645", c.Admin.HealthAddress)
	require.Empty(t, c.Admin.TokenFile)
	p, err := testkafka.StartProcess(exec.Command(haproxy, "-f", r.Sites[1].Balancer), filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.Kill()) })

	// reach waits until new connections lead to just these instances, and returns one to each.
	reach := func(port string, want ...string) (conns map[string]net.Conn) {
		t.Helper()
		require.NoError(t, await.Poll{Every: 100 * time.Millisecond, Limit: time.Minute}.For(t.Context(), func(context.Context) error {
			for _, c := range conns {
				_ = c.Close()
			}
			conns = map[string]net.Conn{}
			for range 4 {
				c, err := net.Dial("tcp", host(1)+":"+port)
				if err != nil {
					return err
				}
				t.Cleanup(func() { _ = c.Close() })
				line, _ := bufio.NewReader(c).ReadString('\n')
				conns[strings.TrimSuffix(line, ":"+port+"\n")] = c
			}
			for _, name := range want {
				if conns[name] == nil || len(conns) != len(want) {
					return fmt.Errorf("connections lead to %v, not to %v", conns, want)
				}
			}
			return nil
		}))
		return conns
	}
	// echoes fails if the connection neither responds nor ends.
	echoes := func(c net.Conn) bool {
		require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
		_, _ = c.Write([]byte("ping~"))
		_, err := bufio.NewReader(c).ReadString('~')
		require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
		return err == nil
	}
	closes := func(c net.Conn) {
		t.Helper()
		await.Poll{
			Every: 100 * time.Millisecond,
			Limit: time.Minute,
		}.Until(t.Context(), t, "the balancer has closed the connection", func() bool { return !echoes(c) })
	}

	reach("19092", "one", "two")
	near := reach("19107", "one", "two")
	one.ending.Store(true)
	reach("19107", "two")
	two.link.Stall()
	closes(near["two"])
	far := reach("19107", "far")
	require.True(t, echoes(near["one"]), "an instance that shuts down ends its connections itself")
	two.link.Resume()
	closes(far["far"])
	reach("19107", "two")
}
