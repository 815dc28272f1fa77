package config

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strings"
)

// FrontOf returns the mirror for which the listener is a front, or nil if the listener is not a front.
func (c *Config) FrontOf(l *Listener) *Mirror {
	for i := range c.Mirrors {
		if l.FrontMirror != "" && c.Mirrors[i].Name == l.FrontMirror {
			return &c.Mirrors[i]
		}
	}
	return nil
}

func (c *Config) checkFront(l *Listener, key string, bad reportFunc) {
	switch m := c.FrontOf(l); {
	case l.FrontMirror == "" && l.CloseAtSwitch:
		bad(key+".close_at_switch", "only a front is switched: add the key switch with a mirror's name, or remove close_at_switch")
	case l.FrontMirror == "":
	case m == nil:
		bad(key+".switch", "no mirror is named %q: give the name of one under mirrors, "+
			"or remove the key if the listener is to show the destination for good", l.FrontMirror)
	case slices.Contains(m.Source.Bootstrap, l.Address):
		bad(key+".switch", "mirror %q reads from this listener, which would then lead to itself: "+
			"set its source.bootstrap to the source's own brokers", m.Name)
	}
}

// checkSourceAdmin validates the key source_admin. If source_admin.mirror is empty, it is set to the name of m.
func (m *Mirror) checkSourceAdmin(key string, bad reportFunc) {
	a := &m.SourceAdmin
	if *a == (SourceAdmin{}) {
		return
	}
	if !isAdminAddress(a.Address) {
		bad(key+".address", "%q is neither host:port nor an http or https URL: "+
			"give the admin address of the Lockstep in front of the source", a.Address)
	}
	if a.Mirror != "" && !mirrorName.MatchString(a.Mirror) {
		bad(key+".mirror", "%q: a name is letters, digits, dot, dash and underscore", a.Mirror)
	}
	a.Mirror = cmp.Or(a.Mirror, m.Name)
}

func isAdminAddress(s string) bool {
	if !strings.Contains(s, "://") {
		host, port, err := net.SplitHostPort(s)
		return err == nil && host != "" && port != ""
	}
	u, err := url.Parse(s)
	return err == nil && u.Host != "" && oneOf(u.Scheme, "http", "https")
}
