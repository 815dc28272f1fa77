package config

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"slices"
)

// ClientLogins says who verifies the clients of a cluster.
type ClientLogins string

// These are the values of ClientLogins.
const (
	LoginsPass ClientLogins = "pass"
	LoginsSwap ClientLogins = "swap"
)

func (c *ClientLogins) parse(t string) error { return word(t, c, LoginsPass, LoginsSwap) }

// BrokerListener says which listener of a cluster's brokers serves the clients of one of Lockstep's.
type BrokerListener struct {
	Port         int          `yaml:"port" doc:"Its port, on the host of each broker and bootstrap address. Default: that of the listener which Lockstep itself uses."`
	Plaintext    bool         `yaml:"plaintext" doc:"It has no TLS, although the cluster's tls is enabled."`
	ClientLogins ClientLogins `yaml:"client_logins" doc:"pass: these clients log in there themselves, although the cluster has swap."`
}

// Sides returns the first and the second cluster. The one that a migration has left is the second. They are
// empty where no login is swapped and no listener has the key at, unless they follow each other.
func (c *Config) Sides() [2]Cluster {
	if c.Paired() {
		return [2]Cluster(c.Clusters)
	}
	return [2]Cluster{1: c.last}
}

// Swaps reports whether Lockstep verifies the listener's clients while they are on a cluster.
func (l *Listener) Swaps(at Cluster) bool {
	return cmp.Or(l.At[at.Name].ClientLogins, at.ClientLogins) == LoginsSwap
}

// sideNamed returns the index of a cluster in [Config.Sides], or -1. The name of a cluster that a migration has left behind is no
// mistake, because nobody should have to edit every user at its end.
func (c *Config) sideNamed(name, key string, bad report) int {
	i, err := c.ClusterNamed(name)
	switch {
	case err == nil:
		return i
	case c.last.Name == "":
		bad(key, "%v", err)
	case c.last.Name == name:
		return 1
	}
	return -1
}

func (c *Config) checkLogins(bad report) {
	sides := c.Sides()
	swaps := slices.ContainsFunc(sides[:], func(x Cluster) bool { return x.ClientLogins == LoginsSwap })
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
			switch side := c.sideNamed(name, key, bad); {
			case at.Port < 0 || at.Port > 65535:
				bad(key+".port", "%d is not a port", at.Port)
			case at.Plaintext && at.Port == 0:
				bad(key+".plaintext", "needs port, which names the brokers' listener without TLS")
			case side >= 0 && at.ClientLogins == LoginsSwap && sides[side].ClientLogins != LoginsSwap:
				bad(key+".client_logins", "only a whole cluster can have swap: set it there, and pass for the other listeners")
			}
		}
		host, _, err := net.SplitHostPort(l.Address)
		reachableFromOutside := err == nil && !loopback(host)
		if reachableFromOutside && !l.TLS.Enabled && slices.ContainsFunc(sides[:], l.Swaps) {
			// Lockstep verifies these clients' credentials itself on at least one of the two clusters. Without TLS, their logins
			// would cross the network unencrypted.
			bad(key+".tls", "is needed, because Lockstep verifies the logins of these clients, and other machines can reach %s", l.Address)
		}
	}
}
