package app

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Reload is where a changed configuration comes from.
type Reload struct {
	Path string           // the file, which is polled
	Now  <-chan os.Signal // triggers an immediate read; may be nil
}

// lookEvery is how often the file is looked at.
const lookEvery = 2 * time.Second

// switches are the settings that change without a restart.
type switches struct {
	level   slog.LevelVar
	unclean atomic.Pointer[map[string]bool]  // unclean_leader_election, by mirror
	rates   atomic.Pointer[map[string]int64] // max_bytes_per_second, by mirror
}

func newSwitches(c *config.Config) *switches {
	s := &switches{}
	s.set(c)
	return s
}

func (s *switches) set(c *config.Config) {
	var level slog.Level
	_ = level.UnmarshalText([]byte(c.Log.Level)) // checked with the config
	s.level.Set(level)
	unclean := map[string]bool{}
	rates := map[string]int64{}
	for _, m := range c.MirrorsAndWaves() {
		unclean[m.Name] = m.UncleanLeaderElection
		rates[m.Name] = int64(m.MaxBytesPerSecond)
	}
	s.unclean.Store(&unclean)
	s.rates.Store(&rates)
}

func (s *switches) maxBytesPerSecond(mirror string) int64 { return (*s.rates.Load())[mirror] }

// uncleanElections reports whether a topic is mirrored with support for unclean leader elections. A setting made with a
// verb overrides the configuration, and a wave has its mirror's until it gets one.
func (h *half) uncleanElections(mirror, topic string) bool {
	set := cmp.Or(h.view.MirrorSettings(mirror), h.view.MirrorSettings(wavenote.MirrorOf(h.view, mirror)))
	return set.SupportsUnclean(topic, (*h.switches.unclean.Load())[mirror])
}

// reload follows the configuration file until ctx ends, and returns the
// configuration in effect then. It logs and ignores changes that need a restart.
// It takes a change only when two reads agree, because a half-written file may be
// valid and lack mirrors.
func (a *app) reload(ctx context.Context, c *config.Config, r Reload) *config.Config {
	running := c
	look := func() [sha256.Size]byte {
		b, err := config.ReadFile(r.Path)
		if err != nil { // treat it as empty, so that the error is logged once
			b = nil
		}
		return sha256.Sum256(bytes.TrimSpace(b))
	}
	taken := look()
	last := look()
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		asked := false
		select {
		case <-ctx.Done():
			return running
		case <-r.Now:
			asked = true
		case <-tick.C:
		}
		now := look()
		settled := now == last && now != taken
		last = now
		if !asked && !settled {
			continue
		}
		taken = now
		next, err := config.Load(r.Path)
		if err != nil {
			a.log.Error("the changed configuration is not taken: everything stays as it was", "err", err)
			continue
		}
		running = a.take(running, next)
	}
}

// take applies the reloadable settings and returns the configuration that is then in effect.
func (a *app) take(running, next *config.Config) *config.Config {
	taken := []string{}
	refused := []string{}
	ofMirrors := false
	for _, k := range config.Changes(running, next) {
		switch {
		case !config.Reloadable(k):
			refused = append(refused, k)
			continue
		case config.RestartsMirrors(k):
			ofMirrors = true
		}
		taken = append(taken, k)
	}
	if len(refused) > 0 {
		a.log.Error("these settings can't be changed while running: restart for them", "keys", refused)
	}
	now := running.WithReloadable(next)
	a.refused.Store(nil)
	if ofMirrors {
		if err := a.replaceMirrors(now); err != nil {
			a.log.Error("nothing of the changed configuration is taken, as its mirrors can't be set up: everything stays as it was",
				"keys", taken, "err", err)
			a.refused.Store(&err)
			return running
		}
	}
	a.proxy.SetLimits(proxyLimits(&now.Limits))
	a.switches.set(now)
	switch {
	case len(taken) > 0:
		a.log.Info("configuration reloaded", "changed", taken)
	case len(refused) == 0:
		a.log.Info("configuration read again: nothing has changed")
	}
	return now
}

// replaceMirrors changes nothing unless every half's mirrors can be set up.
func (a *app) replaceMirrors(c *config.Config) (err error) {
	var sets []*mirrors
	for _, h := range a.halves {
		if set, failed := h.newMirrors(h.config(c)); failed != nil {
			err = failed
		} else {
			sets = append(sets, set)
		}
	}
	if err == nil {
		err = a.noteOwnNames(c)
		if err == nil {
			err = a.reloadFronts(c)
		}
	}
	for i, set := range sets {
		if err != nil {
			set.close()
			continue
		}
		h := a.halves[i]
		h.protect(set)
		h.mirrors.replace(set)
		h.setTerms(h.config(c))
		h.waves.SetMirrors(set.switchable)
		h.control.SetMirrors(declared(h.config(c)))
		h.registrar.SetMirrors(fingerprints(h.config(c)))
	}
	return err
}

// fingerprints are the mirrors' settings that must be the same everywhere.
func fingerprints(c *config.Config) map[string]map[string]string {
	if len(c.Mirrors) == 0 {
		return nil
	}
	out := map[string]map[string]string{}
	for _, m := range c.MirrorsAndWaves() {
		out[m.Name] = m.Fingerprint()
	}
	if c.TwoWay() {
		return ledger.WithSite(out, c.Instance.Site)
	}
	return out
}

// differTolerance is how long instances may differ without a warning, as they do
// while a change is rolled out.
const differTolerance = 30 * time.Second

// compareConfigs warns when another instance has had different settings for the
// same mirror for a while. The instance that started later warns, once per
// difference.
func (h *half) compareConfigs(ctx context.Context) {
	if h.view.WaitReady(ctx) != nil {
		return
	}
	var known differences
	for {
		changed := h.view.Changed()
		for _, d := range known.note(h.control.Differing(), time.Now()) {
			if h.later(d.instance) {
				h.log.Warn("another instance has other settings for this mirror: whichever mirrors a partition follows its own; make them the same",
					"mirror", d.mirror, "instance", d.instance, "keys", d.keys)
			}
		}
		if !turn.Wait(ctx, changed) { // leases are renewed all the time
			return
		}
		if !backoff.Sleep(ctx, time.Second) { // the ledger changes all the time
			return
		}
	}
}

// differences tracks where this instance's settings differ from those of other instances.
type differences map[difference]*differs

type difference struct{ mirror, instance string }

type differs struct {
	difference
	keys  []string
	since time.Time
	told  bool
}

// note records the present differences, by mirror and instance. It returns each
// one once, when it has lasted for differTolerance.
func (d *differences) note(now map[string]map[string][]string, at time.Time) (tell []*differs) {
	was := *d
	*d = differences{}
	for mirror, by := range now {
		for instance, keys := range by {
			k := difference{mirror, instance}
			x := was[k]
			if x == nil {
				x = &differs{difference: k, since: at}
			}
			x.keys = keys
			if !x.told && at.Sub(x.since) >= differTolerance {
				x.told = true
				tell = append(tell, x)
			}
			(*d)[k] = x
		}
	}
	return tell
}

// later reports whether this instance was started after another one.
func (h *half) later(other string) bool {
	var mine, theirs *ledger.Instance
	for _, i := range h.view.Instances() {
		switch i.ID {
		case h.id:
			mine = i
		case other:
			theirs = i
		}
	}
	return mine == nil || theirs == nil || !mine.Started.Before(theirs.Started)
}
