package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Cluster is the configuration of one Kafka cluster under the key clusters: its name, its brokers' addresses, and how Lockstep and the
// clients log in.
type Cluster struct {
	Name                    string       `yaml:"name" doc:"What commands and messages call it: letters, digits, dot, dash, underscore."`
	Bootstrap               []string     `yaml:"bootstrap" doc:"host:port of some of its brokers."`
	ReadOnly                bool         `yaml:"read_only" doc:"For the first cluster: Lockstep [only reads it](../how-to/read-only.md), and mirrors nothing back to it."`
	TLS                     TLS          `yaml:"tls" doc:"TLS of all connections to it."`
	SASL                    SASL         `yaml:"sasl" doc:"[Lockstep's own login](../how-to/security.md#locksteps-login)."`
	ClientLogins            ClientLogins `yaml:"client_logins" doc:"pass (default): its brokers verify the clients. swap: [Lockstep verifies each client](../how-to/logins.md), and logs in there as that client's own user."`
	LedgerReplicationFactor int          `yaml:"ledger_replication_factor" doc:"Replicas of the ledger's topics there. 0: three, or as many as there are brokers."`
}

func (x *Cluster) destination() Destination {
	return Destination{Bootstrap: x.Bootstrap, TLS: x.TLS, SASL: x.SASL, LedgerReplicationFactor: x.LedgerReplicationFactor}
}

func (x *Cluster) source() Source { return Source{Bootstrap: x.Bootstrap, TLS: x.TLS, SASL: x.SASL} }

func (x *Cluster) check(key string, bad reportFunc) {
	normaliseEndpoint(key, &x.Bootstrap, &x.TLS, &x.SASL, bad)
	checkEndpoint(key, x.Bootstrap, x.TLS, x.SASL, bad)
	if !mirrorName.MatchString(x.Name) {
		bad(key+".name", "%q: a name is letters, digits, dot, dash and underscore", x.Name)
	}
	if x.LedgerReplicationFactor < 0 {
		bad(key+".ledger_replication_factor", "may not be negative: 0 chooses by the number of brokers")
	}
}

// TwoWay reports whether Lockstep can mirror in both directions, so that both clusters have a ledger.
//
// After Load, the fields Destination, Mirror.Source and Listener.FrontMirror describe mirroring from the first cluster into the second.
// [Config.MirroringInto] returns the configuration for either direction.
func (c *Config) TwoWay() bool { return len(c.Clusters) == 2 }

// ClusterNames returns the names of the first and the second cluster. Both names are empty unless the key clusters has two entries.
func (c *Config) ClusterNames() [2]string {
	if c.TwoWay() {
		return [2]string{c.Clusters[0].Name, c.Clusters[1].Name}
	}
	return c.oneWayNames
}

// HasClusterNames reports whether the configuration gives the two clusters names.
func (c *Config) HasClusterNames() bool { return c.ClusterNames() != [2]string{} }

// LedgerClusters returns the indexes of the clusters that have a ledger. These are the clusters that Lockstep mirrors into.
func (c *Config) LedgerClusters() []int {
	if c.TwoWay() {
		return []int{0, 1}
	}
	return []int{1}
}

// ClusterIndex returns the index of the named cluster, which must have a ledger. For any other name, it returns an error that lists the
// valid names.
func (c *Config) ClusterIndex(name string) (int, error) {
	names := c.ClusterNames()
	switch i := slices.Index(names[:], name); {
	case !c.HasClusterNames():
		return 0, fmt.Errorf("there is no cluster %q, because the configuration has no key clusters", name)
	case slices.Contains(c.LedgerClusters(), i):
		return i, nil
	case i >= 0:
		return 0, fmt.Errorf("cluster %s is read_only, so it has no ledger and no copy: write %s", name, names[1])
	case !c.TwoWay():
		return 0, fmt.Errorf("there is no cluster %q: write %s", name, names[1])
	}
	return 0, fmt.Errorf("there is no cluster %q: write %s or %s", name, names[0], names[1])
}

// MirroringInto returns the configuration for mirroring into cluster i, which must be one of [Config.LedgerClusters].
func (c *Config) MirroringInto(i int) *Config {
	if !c.TwoWay() {
		return c
	}
	out := *c
	to := c.Clusters[i]
	from := c.Clusters[1-i]
	out.Destination = to.destination()
	out.Mirrors = slices.Clone(c.Mirrors)
	out.Listeners = slices.Clone(c.Listeners)
	for j := range out.Mirrors {
		m := &out.Mirrors[j]
		m.Source = from.source()
		if i == 0 {
			// Cluster 0 is the cluster on which the clients began, so this is the mirror for the way back. The settings below apply only to
			// the original direction, so they are reset.
			def := DefaultMirror()
			m.ReplicationFactor = 0
			m.SameOffsets = def.SameOffsets
			m.Topics.BeginAt = def.Topics.BeginAt
		}
		for k := range out.Listeners {
			out.Listeners[k].FrontMirror = m.Name
		}
	}
	return &out
}

// withoutDerived returns a copy of c without the fields that Load has derived from the key clusters.
func (c *Config) withoutDerived() *Config {
	out := *c
	d := c.Destination
	switch {
	case c.soleCluster.Name != "":
		out.Clusters = []Cluster{c.soleCluster}
		out.Destination = Destination{}
	case c.oneWayNames != [2]string{}:
		s := c.Mirrors[0].Source
		out.Clusters = []Cluster{
			{Name: c.oneWayNames[0], Bootstrap: s.Bootstrap, TLS: s.TLS, SASL: s.SASL, ReadOnly: true},
			{Name: c.oneWayNames[1], Bootstrap: d.Bootstrap, TLS: d.TLS, SASL: d.SASL, LedgerReplicationFactor: d.LedgerReplicationFactor},
		}
	}
	if len(out.Clusters) != 2 {
		return &out
	}
	out.Destination = Destination{}
	out.Mirrors = slices.Clone(c.Mirrors)
	out.Listeners = slices.Clone(c.Listeners)
	for i := range out.Mirrors {
		out.Mirrors[i].Source = Source{}
	}
	for i := range out.Listeners {
		out.Listeners[i].FrontMirror = ""
	}
	return &out
}

// checkClusters validates a file that has the key clusters, and sets the fields that are derived from that key. It returns false if the
// file's structure is wrong, such as the number of clusters or mirrors.
func (c *Config) checkClusters(bad reportFunc) bool {
	switch {
	case len(c.Clusters) == 1 && len(c.Mirrors) == 0 && reflect.ValueOf(c.Destination).IsZero():
		x := c.Clusters[0] // the only cluster that remains after a migration
		x.check("clusters[0]", bad)
		if x.ReadOnly {
			bad("clusters[0].read_only",
				"is for the first of two clusters: keep the cluster that the clients have moved to, and remove the other one")
		}
		c.Clusters = nil
		c.Destination = x.destination()
		if x.ClientLogins == LoginsSwap || slices.ContainsFunc(c.Listeners, func(l Listener) bool { return len(l.At) > 0 }) {
			c.soleCluster = x // Destination has no fields for the cluster's name and for client_logins, so the whole entry is kept.
		}
		return true
	case len(c.Clusters) != 2:
		bad("clusters", "has %d entries: name two, first the one that has the clients; one alone needs a file without mirrors",
			len(c.Clusters))
		return false
	case len(c.Mirrors) != 1:
		bad("mirrors", "has %d entries: with clusters, one mirror says what is copied between them", len(c.Mirrors))
		return false
	}
	const follows = "follows from clusters: remove it"
	if !reflect.ValueOf(c.Destination).IsZero() {
		bad("destination", follows)
	}
	if m := c.Mirrors[0]; !reflect.ValueOf(m.Source).IsZero() {
		bad("mirrors[0].source", follows)
	} else if m.SourceAdmin != (SourceAdmin{}) && c.Clusters[0].ReadOnly {
		bad("mirrors[0].source_admin", "is not used with clusters: remove it, and remove read_only too if Lockstep is to mirror back")
	} else if m.SourceAdmin != (SourceAdmin{}) {
		bad("mirrors[0].source_admin", "is not needed with clusters, because every instance serves both: remove it")
	}
	for i, l := range c.Listeners {
		if l.FrontMirror != "" && l.FrontMirror != c.Mirrors[0].Name {
			bad(fmt.Sprintf("listeners[%d].switch", i), follows)
		}
	}
	for i := range c.Clusters {
		c.Clusters[i].check(fmt.Sprintf("clusters[%d]", i), bad)
	}
	first, second := c.Clusters[0], c.Clusters[1]
	if first.Name == second.Name {
		bad("clusters[1].name", "cluster %q stands twice: names must differ", first.Name)
	}
	if first.Name == "destination" || second.Name == "source" {
		bad("clusters", "commands take source for the first cluster and destination for the second: choose other names, or the other order")
	}
	if i := slices.IndexFunc(second.Bootstrap, func(a string) bool { return slices.Contains(first.Bootstrap, a) }); i >= 0 {
		bad("clusters[1].bootstrap", "%s is a broker of %s too: the two must be different clusters", second.Bootstrap[i], first.Name)
	}
	if second.ReadOnly {
		bad("clusters[1].read_only",
			"Lockstep writes the copy into the second cluster: remove the key, or put the cluster that it only reads first")
	}
	*c = *c.MirroringInto(1)
	if !first.ReadOnly {
		return true
	}
	valid := c.checkReadOnly(bad)
	names := c.ClusterNames()
	c.Clusters = nil
	c.oneWayNames = names
	return valid
}

// checkReadOnly validates a configuration whose first cluster is read_only, and so has no ledger. It reports each setting that needs a
// ledger on both clusters, and returns false if there is one. The caller then skips the remaining checks. They would tell the user how to
// correct a setting that has to be removed anyway.
func (c *Config) checkReadOnly(report reportFunc) (valid bool) {
	valid, first := true, c.Clusters[0]
	bad := func(key, text string) {
		valid = false
		report(key, "%s, but cluster %s is read_only: remove one of the two keys", text, first.Name)
	}
	if first.LedgerReplicationFactor != 0 {
		bad("clusters[0].ledger_replication_factor", "is for a cluster with a ledger")
	}
	for i, x := range c.Clusters {
		if x.ClientLogins == LoginsSwap {
			bad(fmt.Sprintf("clusters[%d].client_logins", i), "swap needs a ledger on both clusters")
		}
	}
	for i, l := range c.Listeners {
		if len(l.At) > 0 {
			bad(fmt.Sprintf("listeners[%d].at", i), "needs a ledger on both clusters")
		}
	}
	if len(c.Mirrors[0].ZeroLoss.ProtectedTopics()) > 0 {
		bad("mirrors[0].zero_loss", "needs a ledger on both clusters")
	}
	return valid
}

// checkSite returns an error if instance.site is set and is not the name of a cluster that Lockstep mirrors into.
func (c *Config) checkSite() (err error) {
	if c.Instance.Site != "" {
		_, err = c.ClusterIndex(c.Instance.Site)
	}
	return err
}

// machineID builds a default instance id from the site and the host name. The id can't come from the configuration file, because all
// instances share that file.
//
// machineID returns "" if the host name is empty or generic, such as localhost. Such a name could give two instances the same id, and a
// switch would then take one instance's acknowledgement for that of both.
func machineID(site, host string) string {
	if short, _, _ := strings.Cut(host, "."); short == "" || short == "localhost" || short == "(none)" {
		return ""
	}
	return strings.TrimPrefix(site+"."+host, ".")
}
