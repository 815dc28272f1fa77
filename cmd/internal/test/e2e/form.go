package e2e

import (
	"cmp"
	"fmt"
	"strings"
)

// These are the names of [Setup.Source] and [Setup.Destination] in a configuration file that has the key clusters, as in docs/standby.md.
const (
	Primary = "primary"
	Standby = "standby"
)

// AheadWave is the line of a mirror's configuration that declares the wave for [Setup.Ahead].
const AheadWave = `waves: [{name: ahead, clients: {ids: [".*"]}}]`

// OlderFormReason is a sentence that explains why a test needs an older form of the configuration file, with a separate source and
// destination (docs/how-to/two-parts.md). A test that gives no reason gets the usual form, which lists both clusters under the key
// clusters.
type OlderFormReason string

// These are the reasons for which a test may use an older form of the configuration file.
const (
	WithoutFront     OlderFormReason = "it fails topics over without a front, which moves no client"
	ShowsTheCopy     OlderFormReason = "its clients use a listener that shows the destination while that is mirrored into"
	BareSource       OlderFormReason = "Lockstep only reads the source, which has no ledger"
	OldSource        OlderFormReason = "the source is older than Kafka 2.8"
	EarlierRelease   OlderFormReason = "it runs a release that knows no clusters, or opens what such a one has left"
	TwoInstallations OlderFormReason = "a Lockstep stands in front of each cluster, and they name each other"
)

func (l *Lockstep) hasClustersKey() bool { return l.setup.Older == "" }

// config returns the text of the configuration file. Of the instance's block of ports, the first is the bootstrap port and the second is
// the admin port. The broker with id n gets the (3+n)-th port.
func (l *Lockstep) config() string {
	var b strings.Builder
	p := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	s := &l.setup
	if s.Config != nil {
		b.WriteString(s.Config(l.Bootstrap()))
		p("admin:\n  address: %s\nlog:\n  level: debug\ninstance:\n  id: %s", l.ports.Addr(1), cmp.Or(s.Site, "e2e"))
		if s.Site != "" {
			p("  site: %s", s.Site)
		}
		return b.String()
	}
	p("%s", l.listeners())
	destination := cmp.Or(s.DestinationBootstrap, s.Destination.Bootstrap())
	if l.hasClustersKey() {
		p("clusters:\n  - name: %s\n    bootstrap: [%s]\n  - name: %s\n    bootstrap: [%s]",
			Primary, l.sourceBootstrap(), Standby, destination)
	} else {
		p("destination:\n  bootstrap: [%s]", destination)
	}
	if !s.ServeOnly {
		l.mirrorConfig(p)
	}
	p("admin:\n  address: %s", l.ports.Addr(1))
	// The instance id makes the instance a static group member, so after kill -9 and a restart it gets its partitions back at once.
	p("instance:\n  id: %s\n  session_timeout: %s", s.Instance, s.SessionTimeout)
	if s.Site != "" {
		p("  site: %s", s.Site)
	}
	if len(s.Limits) > 0 {
		p("limits:\n  %s", strings.Join(s.Limits, "\n  "))
	}
	p("log:\n  level: debug")
	return b.String()
}

func (l *Lockstep) sourceBootstrap() string {
	return cmp.Or(l.setup.SourceBootstrap, l.setup.Source.Bootstrap())
}

func (l *Lockstep) mirrorConfig(p func(string, ...any)) {
	p("mirrors:\n  - name: dc1")
	if !l.hasClustersKey() {
		p("    source:\n      bootstrap: [%s]", l.sourceBootstrap())
	}
	p("    topics:\n      include: [\"%s\"]", strings.Join(l.setup.Include, `", "`))
	if l.setup.Acks != "" {
		p("    acks: %s", l.setup.Acks)
	}
	p("    metadata_refresh: %s\n    retry_backoff_max: 2s\n    retry_attempts: 1000", cmp.Or(l.setup.Refresh, "1s"))
	if l.setup.Ahead {
		p("    %s", AheadWave)
	}
	for _, m := range l.setup.Mirror {
		p("    %s", m)
	}
}
