//go:build install && linux

package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/test/relay"
)

type dialer = func(ctx context.Context, network, address string) (net.Conn, error)

const threadNetwork = "/proc/thread-self/ns/net"

// network is a network namespace with nothing but loopback, so that Lockstep can use the ports that it is shipped with.
type network struct{ file *os.File }

// newNetwork makes a network in which the given addresses lead to the same ones outside.
func newNetwork(t *testing.T, reachable []string) (*network, error) {
	n := &network{}
	err := onThread(func() (err error) {
		err = unix.Unshare(unix.CLONE_NEWNET)
		if err != nil {
			return err
		}
		n.file, err = os.Open(threadNetwork)
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = n.file.Close() })
		err = exec.Command("ip", "link", "set", "lo", "up").Run()
		for _, address := range reachable {
			err = errors.Join(err, forward(t, address, new(net.Dialer).DialContext))
		}
		return err
	})
	return n, err
}

// onThread lets f change its thread's network, and changes it back.
func onThread(f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	home, err := os.Open(threadNetwork)
	if err != nil {
		return err
	}
	defer home.Close()
	return errors.Join(f(), unix.Setns(int(home.Fd()), unix.CLONE_NEWNET))
}

// inside runs f so that its sockets and child processes belong to the network.
func (n *network) inside(f func() error) error {
	return onThread(func() error {
		if err := unix.Setns(int(n.file.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		return f()
	})
}

func (n *network) dial(ctx context.Context, kind, address string) (c net.Conn, err error) {
	err = n.inside(func() (err error) {
		c, err = new(net.Dialer).DialContext(ctx, kind, address)
		return err
	})
	return c, err
}

// forward passes the connections to an address on to dial, until the test ends.
func forward(t *testing.T, address string, dial dialer) error {
	_, err := (&relay.Relay{Via: dial}).Listen(t, address, address)
	return err
}

// request sends JSON over HTTP. Any status but success is an error.
func request(ctx context.Context, via http.RoundTripper, method, url, token, body string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := via.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %s: %s", method, url, resp.Status, answer)
	}
	return answer, err
}
