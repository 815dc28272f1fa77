package e2e

import (
	"cmp"
	"fmt"
	"strings"
)

// These are the names of [Setup.Source] and [Setup.Destination] in a file with clusters, as in docs/standby.md.
const (
	Primary = "primary"
	Standby = "standby"
)

// AheadWave is the mirror's key for [Setup.Ahead].
const AheadWave = `waves: [{name: ahead, clients: {ids: [".*"]}}]`

// Older says why a test needs one of the forms of docs/how-to/two-parts.md. Without a reason it gets a file with clusters.
type Older string

// These are the reasons.
const (
	WithoutFront     Older = "it fails topics over without a front, which moves no client"
	ShowsTheCopy     Older = "its clients use a listener that shows the destination while that is mirrored into"
	BareSource       Older = "Lockstep only reads the source, which has no ledger"
	OldSource        Older = "the source is older than Kafka 2.8"
	EarlierRelease   Older = "it runs a release that knows no clusters, or opens what such a one has left"
	TwoInstallations Older = "a Lockstep stands in front of each cluster, and they name each other"
)

func (l *Lockstep) paired() bool { return l.setup.Older == "" }

// config: bootstrap on the block's first port, admin on the second, broker id n on the (3+n)-th.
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
	if l.paired() {
		p("clusters:\n  - name: %s\n    bootstrap: [%s]\n  - name: %s\n    bootstrap: [%s]", Primary, l.source(), Standby, destination)
	} else {
		p("destination:\n  bootstrap: [%s]", destination)
	}
	if !s.ServeOnly {
		l.mirrorConfig(p)
	}
	p("admin:\n  address: %s", l.ports.Addr(1))
	// Static membership: a restart after kill -9 takes its partitions back at once.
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

func (l *Lockstep) source() string {
	return cmp.Or(l.setup.SourceBootstrap, l.setup.Source.Bootstrap())
}

func (l *Lockstep) mirrorConfig(p func(string, ...any)) {
	p("mirrors:\n  - name: dc1")
	if !l.paired() {
		p("    source:\n      bootstrap: [%s]", l.source())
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
