package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const swapping = `listeners:
  - {address: "127.0.0.1:9092", broker_ports: 9100-9109, advertised_host: front}
  - {address: "0.0.0.0:9093", broker_ports: 9110-9119, advertised_host: front, at: {old: {port: 9094, plaintext: true}, new: {client_logins: pass}}}
users_file: users/*.yaml
clusters:
  - {name: old, bootstrap: "old:9092"}
  - {name: new, bootstrap: "new:9092", client_logins: swap}
mirrors: [{name: m, topics: {include: [".*"]}}]
`

func TestKeysOfSwappedLogins(t *testing.T) {
	for _, x := range [][3]string{
		{"127.0.0.1", "0.0.0.0", "line 2: listeners[0].tls: is needed"},
		{"users_file", "#", "needs the key users_file"},
		{"swap", "pass", "line 4: users_file: is used only"},
		{"*.yaml", "[", "is no file name or pattern"},
		{"{old:", "{odl:", "line 3: listeners[1].at.odl: there is no cluster"},
		{"9094", "90940", "is not a port"},
		{"port: 9094,", "", "needs port"},
		{"plaintext: true", "client_logins: swap", "only a whole cluster"},
		{swapping[strings.Index(swapping, "clusters"):], "destination: {bootstrap: 'new:9092'}", "users_file: is used only"},
	} {
		_, err := Parse([]byte(strings.Replace(swapping, x[0], x[1], 1)))
		require.ErrorContains(t, err, x[2])
	}
}

func TestSwapOutlastsTheOldCluster(t *testing.T) {
	for _, text := range []string{swapping, strings.NewReplacer("- {name: old", "#", "mirrors", "#").Replace(swapping)} {
		c, err := Parse([]byte(text))
		require.NoError(t, err)
		sides := c.WithReloadable(c).LoginClusters()
		require.Equal(t, []bool{false, true, false}, []bool{
			c.Listeners[0].Swaps(sides[0]), c.Listeners[0].Swaps(sides[1]), c.Listeners[1].Swaps(sides[1]),
		})
		_, err = c.ParseUsers([]byte("users: [{client: {subject: CN=a}, at: {old: {principal: 'User:a'}, new: {}}}]"), "")
		require.NoError(t, err)

		written, err := c.YAML()
		require.NoError(t, err)
		again, err := Parse(written)
		require.NoError(t, err)
		require.Equal(t, c, again)
	}
}

// A users file is refused with a line, or each of its clients has an entry for the cluster that swaps.
func FuzzUsersFile(f *testing.F) {
	f.Add("users:\n- client: {username: a, password_file: b}\n  at:\n    new: &x {sasl: {mechanism: PLAIN, username: k, password_file: c}}\n- {client: {subject: CN=a}, at: {new: {<<: *x}}}")
	f.Add("users: [~, {at: {'a.[': {}}}]")
	c, err := Parse([]byte(swapping))
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, text string) {
		users, err := c.ParseUsers([]byte(text), "dir")
		if err != nil {
			require.Regexp(t, `^line \d+`, err.Error())
		}
		for _, u := range users {
			require.Contains(t, u.At, "new")
		}
	})
}
