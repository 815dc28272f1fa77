package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/check"
)

func TestCheckOffline(t *testing.T) {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer ln.Close()
	t.Setenv("LOCKSTEP_TEST_SECRET", "x")
	offline := func(include string) ([]byte, error) {
		path := filepath.Join(t.TempDir(), "lockstep.yaml")
		require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, `listeners: [{address: "127.0.0.1:19092", broker_ports: 19100-19149}]
destination: {bootstrap: ["%[1]s"], sasl: {mechanism: OAUTHBEARER, oauth: {token_url: "http://%[1]s/", client_id: i, client_secret_env: LOCKSTEP_TEST_SECRET}}}
mirrors: [{name: dc1, source: {bootstrap: ["%[1]s"], sasl: {mechanism: PLAIN, username: u, password_file: absent.txt}}, topics: {include: [%[2]q]}}]
`, ln.Addr(), include), 0o600))
		var out bytes.Buffer
		cmd := checkCommand()
		cmd.SetOut(&out)
		cmd.SetErr(&out)
		cmd.SetArgs([]string{"--offline", "--json", "--config", path})
		err := cmd.ExecuteContext(t.Context())
		return out.Bytes(), err
	}
	out, err := offline("orders")
	require.NoError(t, err)
	var fs []check.Finding
	require.NoError(t, json.Unmarshal(out, &fs))
	require.Len(t, fs, 2)
	require.Equal(t, "it is valid, with 1 listener and 1 mirror; no cluster was asked", fs[0].Detail)
	require.Equal(t, check.Warn, fs[1].Level)
	require.Contains(t, fs[1].Detail, "sasl.password_file: no such file")

	_, err = offline("orders(")
	require.ErrorContains(t, err, "line 3: mirrors[0].topics.include[0]")

	require.NoError(t, ln.SetDeadline(time.Now().Add(100*time.Millisecond)))
	_, err = ln.Accept()
	require.ErrorIs(t, err, os.ErrDeadlineExceeded, "nothing has connected")
}
