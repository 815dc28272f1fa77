package setup

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testhaproxy"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// nameServer responds to every query for an IPv4 address with ip, and says that the name is unknown until found is set.
func nameServer(t *testing.T, ip string, found *atomic.Bool, refused *atomic.Int32) net.Addr {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	var wg sync.WaitGroup
	t.Cleanup(func() { _ = c.Close(); wg.Wait() })
	wg.Go(func() {
		for b := make([]byte, 1500); ; {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			const header = 12
			end := header + bytes.IndexByte(b[header:n], 0) + 5 // the name, its type and its class
			answer := append([]byte{b[0], b[1], 0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, b[header:end]...)
			if !found.Load() {
				answer[3] |= 3
				refused.Add(1)
			} else if b[end-3] == 1 {
				answer[7] = 1
				answer = append(append(answer, 0xc0, header, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4), net.ParseIP(ip).To4()...)
			}
			_, _ = c.WriteTo(answer, from)
		}
	})
	return c.LocalAddr()
}

func TestHAProxyFindsANameThatWasMissingAtItsStart(t *testing.T) {
	haproxy := testhaproxy.Path(t)
	ports, err := testkafka.ReservePorts(1) // it stands for loopback addresses that no other test has
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	host := func(n int) string { return fmt.Sprintf("127.%d.%d.%d", ports.First>>8, ports.First&255, n) }
	startStandIn(t, "far", host(3))
	o := options(t, "a:1", "b:1")
	o.Standby, o.Offline, o.Address = true, true, host(1)+":19092"
	o.Hosts = []string{"primary=" + host(2), "standby=far.test"}
	r, _ := run(t, o)

	// The machine's own resolver is left out, as if it had not known the name.
	var found atomic.Bool
	var refused atomic.Int32
	text, err := os.ReadFile(r.Sites[0].Balancer)
	require.NoError(t, err)
	own := strings.NewReplacer("libc,none", "none",
		"parse-resolv-conf", fmt.Sprint("nameserver test ", nameServer(t, host(3), &found, &refused)))
	require.NoError(t, os.WriteFile(r.Sites[0].Balancer, []byte(own.Replace(string(text))), 0o600))
	p, err := testkafka.StartProcess(exec.Command(haproxy, "-dW", "-f", r.Sites[0].Balancer), filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.Kill()) })

	poll := await.Poll{Every: 100 * time.Millisecond, Limit: time.Minute}
	poll.Until(t.Context(), t, "the name was missing", func() bool { return refused.Load() > 0 })
	found.Store(true)
	poll.Until(t.Context(), t, "a client reaches the instance", func() bool {
		c, err := net.Dial("tcp", host(1)+":19107")
		if err != nil {
			return false
		}
		defer c.Close()
		line, _ := bufio.NewReader(c).ReadString('\n')
		return line == "far:19107\n"
	})
}
