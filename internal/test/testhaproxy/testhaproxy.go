// Package testhaproxy finds HAProxy for the tests of the configuration that `lockstep init` writes.
package testhaproxy

import (
	"os/exec"
	"testing"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Path returns the path of HAProxy, or skips the test if HAProxy is not installed. It also looks in /usr/sbin, which on Debian is only on
// root's PATH.
func Path(t testing.TB) string {
	t.Helper()
	path, err := exec.LookPath("haproxy")
	if err != nil {
		path = "/usr/sbin/haproxy"
	}
	testkafka.RequirePrograms(t, path)
	return path
}
