package app

import (
	"cmp"
	"context"
	"os"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/cutover"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/mirror"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// newCutover returns the service that switches the half's mirrors. Unless it is one of two, it also opens and shuts their fronts.
func (h *half) newCutover(c *config.Config) *cutover.Service {
	fronts := map[string]cutover.Front{}
	for i := range c.Mirrors {
		if f := h.proxy.Front(c.Mirrors[i].Name); f != nil && !c.Paired() {
			f.UseLedger(h.urgent)
			fronts[c.Mirrors[i].Name] = switchedFront{f}
			h.switched = append(h.switched, f)
		}
	}
	var uses *waves.Table
	if h == h.destination() { // one ledger has them
		uses = h.proxy.Uses()
	}
	dir, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":") // systemd's name, which may hold a list
	s := cutover.New(cutover.Options{
		ID: h.id, View: h.view, Writer: h.urgent, Control: h.control, Fronts: fronts,
		Drain: h.drain(c), Logger: h.log,
		ReadAhead: func(ctx context.Context, name string) {
			if m := h.mirrors.manager(); m != nil {
				m.ReadAhead(ctx, name)
			}
		},
		Echoes: func(ctx context.Context, name, topic string, since time.Time) bool {
			m := h.mirrors.manager()
			return m != nil && m.Echoes(ctx, name, topic, since)
		},
		Uses: uses,
		Split: func(s *waves.Selection) map[string]cutover.Front {
			fronts := map[string]cutover.Front{}
			for name, f := range h.proxy.Front(s.Mirror()).SetWaves(s) {
				fronts[name] = switchedFront{f}
			}
			return fronts
		},
		SettleGroups: func(ctx context.Context) error {
			if m := h.mirrors.manager(); m != nil {
				return m.SettleGroups(ctx)
			}
			return nil
		},
		Dir: dir, StayRegistered: func() { h.registrar.Stay() },
	})
	h.closes = append(h.closes, func() { s.SetMirrors(nil) })
	return s
}

type switchedFront struct{ *proxy.Front }

func (f switchedFront) Clients() cutover.Clients {
	seen := f.Seen()
	return cutover.Clients{Connections: seen.Connections, Moved: seen.Moved, Unread: seen.Unread, LongestWaitMillis: seen.LongestWait.Milliseconds()}
}

// switchable describes a mirror for its switch.
func (h *half) switchable(c *config.Config, m *config.Mirror, o *mirror.MirrorOptions) *cutover.Mirror {
	out := &cutover.Mirror{
		Clusters:      cutover.Clusters{Mirror: m.Name, Destination: h.client, Topic: o.Filter.Within(h.view, o.Waves, m.Name).Match, Whole: o.Filter.Match},
		Waves:         o.Waves,
		SourceOptions: o.Source.Client, Bootstrap: m.Source.Bootstrap, Watch: o.WatchAfterStop, BumpStep: m.BumpStep,
		Gates: func(ctx context.Context, both cutover.Clusters) []cutover.Gate { return h.switchGates(ctx, c, both) },
	}
	if h.keeper != nil {
		out.Judge = h.keeper.Report
	}
	if o.Groups != nil {
		out.Group = o.Groups.Filter.Match
	}
	if peer := m.SourceAdmin; peer.Address != "" {
		out.Peer = &cutover.Peer{Net: h.process.net, Address: peer.Address, TokenFile: peer.TokenFile, Mirror: cmp.Or(peer.Mirror, m.Name)}
	}
	return out
}
