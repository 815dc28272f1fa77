package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const twoSites = `listeners:
  - {address: "127.0.0.1:9092", broker_ports: 9100-9103}
clusters:
  - {name: primary, bootstrap: "SSL://a:9092"}
  - {name: standby, bootstrap: ["b:9092"], ledger_replication_factor: 2}
mirrors:
  - name: dc1
    topics: {include: [".*"]}
    replication_factor: 2
`

func TestClusters(t *testing.T) {
	c := mustParse(t, twoSites)
	require.Equal(t, c, c.MirroringInto(1))
	require.Equal(t, Destination{Bootstrap: []string{"b:9092"}, LedgerReplicationFactor: 2}, c.Destination)
	require.Equal(t, Source{Bootstrap: []string{"a:9092"}, TLS: TLS{Enabled: true}}, c.Mirrors[0].Source)
	require.NotNil(t, c.FrontOf(&c.Listeners[0]))

	back := c.MirroringInto(0)
	require.Equal(t, Destination{Bootstrap: []string{"a:9092"}, TLS: TLS{Enabled: true}}, back.Destination)
	require.Equal(t, []string{"b:9092"}, back.Mirrors[0].Source.Bootstrap)
	require.Zero(t, back.Mirrors[0].ReplicationFactor, "it was meant for the second cluster")

	written, err := c.YAML()
	require.NoError(t, err)
	require.Equal(t, c, mustParse(t, string(written)))
}

func TestClustersNeedARestart(t *testing.T) {
	c := mustParse(t, twoSites)
	next := mustParse(t, strings.NewReplacer("a:9092", "c:9092", `".*"`, `"t"`).Replace(twoSites))
	require.Equal(t, []string{"clusters", "mirrors[dc1].topics.include"}, Changes(c, next))
	require.Equal(t, c.Mirrors[0].Source, c.WithReloadable(next).Mirrors[0].Source)
	require.Equal(t, []string{"t"}, c.WithReloadable(next).Mirrors[0].Topics.Include)

	renamed := mustParse(t, strings.Replace(twoSites, "dc1", "dc2", 1))
	require.Equal(t, []string{"clusters"}, Changes(c, renamed))
	require.Equal(t, c, c.WithReloadable(renamed))
}

func TestMistakesInClusters(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"  - {name: primary, bootstrap: \"SSL://a:9092\"}\n", "", "clusters: has 1 entries"},
		{"name: standby", "name: primary", `line 5: clusters[1].name: cluster "primary" stands twice`},
		{"name: standby", "name: source", "choose other names"},
		{"name: standby", "name: 'a b'", "clusters[1].name"},
		{"b:9092", "a:9092", "must be different clusters"},
		{`["b:9092"]`, "[]", "clusters[1].bootstrap: is missing"},
		{"mirrors:", "destination: {bootstrap: 'c:9092'}\nmirrors:", "line 6: destination: follows from clusters"},
		{"    topics:", "    source: {bootstrap: 'c:9092'}\n    topics:", "mirrors[0].source: follows from clusters"},
		{"    topics:", "    source_admin: {address: 'c:9644'}\n    topics:", "source_admin: is not needed"},
		{"mirrors:", "mirrors:\n  - name: more", "one mirror says"},
		{"mirrors:", "admin: {health_address: '9645'}\nmirrors:", "admin.health_address: \"9645\" is not host:port"},
		{"mirrors:", "admin: {address: '', health_address: ':9645'}\nmirrors:", "needs an admin.address"},
		{"mirrors:", "instance: {site: dr}\nmirrors:", `instance.site: there is no cluster "dr": write primary or standby`},
	} {
		_, err := Parse([]byte(strings.Replace(twoSites, c.from, c.to, 1)))
		require.ErrorContains(t, err, c.want)
	}
}

func TestSiteFromTheEnvironment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "lockstep.yaml")
	require.NoError(t, os.WriteFile(file, []byte(twoSites), 0o600))
	t.Setenv("LOCKSTEP_SITE", "standby")
	c, err := Load(file)
	require.NoError(t, err)
	require.Equal(t, "standby", c.Instance.Site)
	host, err := os.Hostname()
	require.NoError(t, err)
	require.Equal(t, machineID("standby", host), c.Instance.ID)

	t.Setenv("LOCKSTEP_SITE", "dr")
	_, err = Load(file)
	require.ErrorContains(t, err, `LOCKSTEP_SITE: there is no cluster "dr"`)
}

func TestMachinesNameTheirInstances(t *testing.T) {
	require.Equal(t, "primary.p1.example", machineID("primary", "p1.example"))
	require.Equal(t, "p1", machineID("", "p1"))
	require.Empty(t, machineID("primary", "localhost.localdomain"))
}

func TestOneClusterIsLeftOfAMigration(t *testing.T) {
	left, _, _ := strings.Cut(strings.Replace(twoSites, "  - {name: primary, bootstrap: \"SSL://a:9092\"}\n", "", 1), "mirrors:")
	c := mustParse(t, left)
	require.Equal(t, mustParse(t, twoSites).Destination, c.Destination)
	require.Empty(t, c.Clusters)
	require.Nil(t, c.FrontOf(&c.Listeners[0]))
	require.Equal(t, []string{"clusters"}, Changes(mustParse(t, twoSites), c), "it needs a restart")
}

const readOnly = `listeners:
  - {address: "127.0.0.1:9092", broker_ports: 9100-9103}
clusters:
  - {name: old, read_only: true, bootstrap: "SSL://a:9092"}
  - {name: new, bootstrap: ["b:9092"], ledger_replication_factor: 2}
mirrors:
  - name: dc1
    topics: {include: [".*"]}
    same_offsets: {enabled: true}
`

func TestAReadOnlySourceLoadsLikeAnOlderFile(t *testing.T) {
	older := mustParse(t, `listeners:
  - {address: "127.0.0.1:9092", broker_ports: 9100-9103, switch: dc1}
destination: {bootstrap: ["b:9092"], ledger_replication_factor: 2}
mirrors:
  - name: dc1
    source: {bootstrap: "SSL://a:9092"}
    topics: {include: [".*"]}
    same_offsets: {enabled: true}
`)
	c := mustParse(t, readOnly)
	require.False(t, c.TwoWay())
	require.Equal(t, [2]string{"old", "new"}, c.ClusterNames())
	require.False(t, older.HasClusterNames())
	nameless := *c
	nameless.oneWayNames = [2]string{}
	require.Equal(t, older, &nameless)

	written, err := c.YAML()
	require.NoError(t, err)
	require.Equal(t, c, mustParse(t, string(written)))
}

func TestReadOnlyNeedsARestart(t *testing.T) {
	c := mustParse(t, readOnly)
	both := mustParse(t, strings.Replace(readOnly, "read_only: true, ", "", 1))
	for _, x := range [][2]*Config{{c, both}, {both, c}, {c, mustParse(t, good)}} {
		require.Equal(t, []string{"clusters"}, Changes(x[0], x[1]))
		taken := x[0].WithReloadable(x[1])
		require.Equal(t, x[0].LedgerClusters(), taken.LedgerClusters())
		require.Equal(t, x[0].ClusterNames(), taken.ClusterNames())
		require.Equal(t, x[0].Mirrors, taken.Mirrors)
	}
	require.False(t, Reloadable("clusters"))

	next := mustParse(t, strings.NewReplacer("a:9092", "c:9092", `".*"`, `"t"`).Replace(readOnly))
	require.Equal(t, []string{"clusters", "mirrors[dc1].topics.include"}, Changes(c, next))
	require.Equal(t, mustParse(t, strings.Replace(readOnly, `".*"`, `"t"`, 1)), c.WithReloadable(next))
}

func TestMistakesWithReadOnly(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"name: new,", "name: new, read_only: true,", "line 5: clusters[1].read_only: Lockstep writes the copy into the second"},
		{readOnly[strings.Index(readOnly, "  - {name: new"):], "", "line 4: clusters[0].read_only: is for the first of two"},
		{"name: old,", "name: old, ledger_replication_factor: 1,", "clusters[0].ledger_replication_factor: is for a cluster with a ledger"},
		{
			"name: new,", "name: new, client_logins: swap,",
			"clusters[1].client_logins: swap needs a ledger on both clusters, but cluster old is read_only",
		},
		{"9103}", "9103, at: {old: {port: 9094}}}", "listeners[0].at: needs a ledger on both"},
		{"    topics:", "    zero_loss: {topics: [a]}\n    topics:", "mirrors[0].zero_loss: needs a ledger on both"},
		{"    topics:", "    source_admin: {address: 'c:9644'}\n    topics:", "remove read_only too"},
		{
			"mirrors:", "instance: {site: old}\nmirrors:",
			"instance.site: cluster old is read_only, so it has no ledger and no copy: write new",
		},
		{"mirrors:", "instance: {site: dr}\nmirrors:", `there is no cluster "dr": write new`},
	} {
		_, err := Parse([]byte(strings.Replace(readOnly, c.from, c.to, 1)))
		require.ErrorContains(t, err, c.want)
		require.NotContains(t, err.Error(), "\n", "one mistake has one message")
	}
}

func TestInstancesShareAReadOnlyFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "lockstep.yaml")
	require.NoError(t, os.WriteFile(file, []byte(readOnly), 0o600))
	t.Setenv("LOCKSTEP_SITE", "new")
	c, err := Load(file)
	require.NoError(t, err)
	host, err := os.Hostname()
	require.NoError(t, err)
	require.Equal(t, machineID("new", host), c.Instance.ID, "it stays the same when read_only is removed")

	t.Setenv("LOCKSTEP_SITE", "old")
	_, err = Load(file)
	require.ErrorContains(t, err, "LOCKSTEP_SITE: cluster old is read_only")
}
