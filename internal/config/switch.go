package config

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strings"
)

// FrontOf returns the mirror whose front a listener is, or nil.
func (c *Config) FrontOf(l *Listener) *Mirror {
	for i := range c.Mirrors {
		if l.Cutover != "" && c.Mirrors[i].Name == l.Cutover {
			return &c.Mirrors[i]
		}
	}
	return nil
}

func (c *Config) checkCutover(l *Listener, key string, bad report) {
	switch m := c.FrontOf(l); {
	case l.Cutover == "" && l.CloseAtSwitch:
		bad(key+".close_at_switch", "only a front is switched: add the key switch with a mirror's name, or remove close_at_switch")
	case l.Cutover == "":
	case m == nil:
		bad(key+".switch", "no mirror is named %q: give the name of one under mirrors, "+
			"or remove the key if the listener is to show the destination for good", l.Cutover)
	case slices.Contains(m.Source.Bootstrap, l.Address):
		bad(key+".switch", "mirror %q reads from this listener, which would then lead to itself: "+
			"set its source.bootstrap to the source's own brokers", m.Name)
	}
}

// checkSourceAdmin also fills in the default of the mirror's name.
func (m *Mirror) checkSourceAdmin(key string, bad report) {
	a := &m.SourceAdmin
	if *a == (SourceAdmin{}) {
		return
	}
	if !adminAddress(a.Address) {
		bad(key+".address", "%q is neither host:port nor an http or https URL: "+
			"give the admin address of the Lockstep in front of the source", a.Address)
	}
	if a.Mirror != "" && !mirrorName.MatchString(a.Mirror) {
		bad(key+".mirror", "%q: a name is letters, digits, dot, dash and underscore", a.Mirror)
	}
	a.Mirror = cmp.Or(a.Mirror, m.Name)
}

func adminAddress(s string) bool {
	if !strings.Contains(s, "://") {
		host, port, err := net.SplitHostPort(s)
		return err == nil && host != "" && port != ""
	}
	u, err := url.Parse(s)
	return err == nil && u.Host != "" && oneOf(u.Scheme, "http", "https")
}
