package config

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"slices"
)

// ClientLogins is the value of the setting client_logins, which says who verifies the credentials of a cluster's clients: the brokers
// ("pass"), or Lockstep, which then logs in on the clients' behalf ("swap").
type ClientLogins string

// These are the values of ClientLogins.
const (
	LoginsPass ClientLogins = "pass"
	LoginsSwap ClientLogins = "swap"
)

func (c *ClientLogins) parse(t string) error { return parseEnum(t, c, LoginsPass, LoginsSwap) }

// BrokerListener says how Lockstep connects to a cluster's brokers on behalf of clients, if the brokers have several listeners. It gives
// the brokers' port, whether that port uses TLS, and who verifies the logins. In the configuration file, it is an entry of listeners[].at,
// under the cluster's name.
type BrokerListener struct {
	Port         int          `yaml:"port" doc:"Its port, on the host of each broker and bootstrap address. Default: that of the listener which Lockstep itself uses."`
	Plaintext    bool         `yaml:"plaintext" doc:"It has no TLS, although the cluster's tls is enabled."`
	ClientLogins ClientLogins `yaml:"client_logins" doc:"pass: these clients log in there themselves, although the cluster has swap."`
}

// LoginClusters returns the settings of the first and the second cluster, for handling clients' logins.
//   - If Lockstep can mirror in both directions, both entries are set.
//   - If only one cluster remains after a migration, it is the second entry. This applies only if that cluster swaps logins, or if a
//     listener has settings for a named cluster (Listener.At).
//   - In all other cases, both entries are empty.
func (c *Config) LoginClusters() [2]Cluster {
	if c.TwoWay() {
		return [2]Cluster(c.Clusters)
	}
	return [2]Cluster{1: c.soleCluster}
}

// Swaps reports whether Lockstep swaps the logins of the listener's clients while those clients use the given cluster.
func (l *Listener) Swaps(at Cluster) bool {
	return cmp.Or(l.At[at.Name].ClientLogins, at.ClientLogins) == LoginsSwap
}

// loginClusterIndex returns the index of the named cluster in [Config.LoginClusters]. For an unknown name, it returns -1 and reports a
// mistake.
//
// If only one cluster remains after a migration (c.soleCluster is set), an unknown name still gives -1, but is no mistake. So operators
// needn't remove the old cluster's name from every entry of the users file.
func (c *Config) loginClusterIndex(name, key string, bad reportFunc) int {
	i, err := c.ClusterIndex(name)
	switch {
	case err == nil:
		return i
	case c.soleCluster.Name == "":
		bad(key, "%v", err)
	case c.soleCluster.Name == name:
		return 1
	}
	return -1
}

func (c *Config) checkLogins(bad reportFunc) {
	clusters := c.LoginClusters()
	swaps := slices.ContainsFunc(clusters[:], func(x Cluster) bool { return x.ClientLogins == LoginsSwap })
	switch _, err := filepath.Match(c.UsersFile, ""); {
	case swaps && c.UsersFile == "":
		bad("clusters", "client_logins: swap needs the key users_file, which names the file with the users")
	case !swaps && c.UsersFile != "":
		bad("users_file", "is used only if one of clusters has client_logins: swap; set that, or remove users_file")
	case err != nil:
		bad("users_file", "%q is no file name or pattern, such as users/*.yaml", c.UsersFile)
	}
	for i := range c.Listeners {
		l := &c.Listeners[i]
		key := fmt.Sprintf("listeners[%d]", i)
		for name, at := range l.At {
			key := key + ".at." + name
			switch side := c.loginClusterIndex(name, key, bad); {
			case at.Port < 0 || at.Port > 65535:
				bad(key+".port", "%d is not a port", at.Port)
			case at.Plaintext && at.Port == 0:
				bad(key+".plaintext", "needs port, which names the brokers' listener without TLS")
			case side >= 0 && at.ClientLogins == LoginsSwap && clusters[side].ClientLogins != LoginsSwap:
				bad(key+".client_logins", "only a whole cluster can have swap: set it there, and pass for the other listeners")
			}
		}
		host, _, err := net.SplitHostPort(l.Address)
		reachableFromOutside := err == nil && !isLoopback(host)
		if reachableFromOutside && !l.TLS.Enabled && slices.ContainsFunc(clusters[:], l.Swaps) {
			// Lockstep verifies these clients' credentials itself on at least one of the two clusters. Without TLS, their logins
			// would cross the network unencrypted.
			bad(key+".tls", "is needed, because Lockstep verifies the logins of these clients, and other machines can reach %s", l.Address)
		}
	}
}
