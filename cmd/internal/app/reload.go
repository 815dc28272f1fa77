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
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Reload specifies how a running instance picks up configuration changes: the file to watch, and a signal that makes the instance read the
// file at once.
type Reload struct {
	Path string           // the configuration file, which is polled
	Now  <-chan os.Signal // triggers an immediate read; may be nil
}

// filePollInterval is how often the configuration file, the TLS files and the users file are checked for changes.
const filePollInterval = 2 * time.Second

// runtimeSettings holds the settings that a configuration reload changes in place, while the components that read them keep running. These
// are the log level, and each mirror's rate limit and support for unclean leader elections.
type runtimeSettings struct {
	level   slog.LevelVar
	unclean atomic.Pointer[map[string]bool]  // unclean_leader_election, by mirror
	rates   atomic.Pointer[map[string]int64] // max_bytes_per_second, by mirror
}

func newRuntimeSettings(c *config.Config) *runtimeSettings {
	s := &runtimeSettings{}
	s.set(c)
	return s
}

func (s *runtimeSettings) set(c *config.Config) {
	var level slog.Level
	_ = level.UnmarshalText([]byte(c.Log.Level)) // The level was validated when the configuration was loaded.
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

func (s *runtimeSettings) maxBytesPerSecond(mirror string) int64 { return (*s.rates.Load())[mirror] }

// uncleanElections reports whether a topic is mirrored with support for unclean leader elections. A setting that an operator has made with
// a command overrides the configuration. A wave uses its mirror's setting unless it has its own.
func (h *clusterPart) uncleanElections(mirror, topic string) bool {
	set := cmp.Or(h.view.MirrorSettings(mirror), h.view.MirrorSettings(wavenote.MirrorOf(h.view, mirror)))
	return set.SupportsUnclean(topic, (*h.settings.unclean.Load())[mirror])
}

// reload watches the configuration file and applies its changes until ctx ends. It returns the configuration that is then in effect.
// Changes that need a restart are logged and ignored. A change is applied only when two reads in a row agree, because a half-written file
// may be valid and yet lack some mirrors.
func (a *app) reload(ctx context.Context, c *config.Config, r Reload) *config.Config {
	running := c
	checksum := func() [sha256.Size]byte {
		b, err := config.ReadFile(r.Path)
		if err != nil { // An unreadable file is treated as empty, so that the error is logged only once.
			b = nil
		}
		return sha256.Sum256(bytes.TrimSpace(b))
	}
	applied := checksum()
	last := checksum()
	tick := time.NewTicker(filePollInterval)
	defer tick.Stop()
	for {
		signalled := false
		select {
		case <-ctx.Done():
			return running
		case <-r.Now:
			signalled = true
		case <-tick.C:
		}
		now := checksum()
		settled := now == last && now != applied
		last = now
		if !signalled && !settled {
			continue
		}
		applied = now
		next, err := config.Load(r.Path)
		if err != nil {
			a.log.Error("the changed configuration is not taken: everything stays as it was", "err", err)
			continue
		}
		running = a.applyConfig(running, next)
	}
}

// applyConfig applies the reloadable settings of next, and returns the configuration that is then in effect.
func (a *app) applyConfig(running, next *config.Config) *config.Config {
	applied := []string{}
	refused := []string{}
	restartMirrors := false
	for _, k := range config.Changes(running, next) {
		switch {
		case !config.Reloadable(k):
			refused = append(refused, k)
			continue
		case config.RestartsMirrors(k):
			restartMirrors = true
		}
		applied = append(applied, k)
	}
	if len(refused) > 0 {
		a.log.Error("these settings can't be changed while running: restart for them", "keys", refused)
	}
	now := running.WithReloadable(next)
	a.reloadErr.Store(nil)
	if restartMirrors {
		if err := a.replaceMirrors(now); err != nil {
			a.log.Error("nothing of the changed configuration is taken, as its mirrors can't be set up: everything stays as it was",
				"keys", applied, "err", err)
			a.reloadErr.Store(&err)
			return running
		}
	}
	a.proxy.SetLimits(proxyLimits(&now.Limits))
	a.settings.set(now)
	switch {
	case len(applied) > 0:
		a.log.Info("configuration reloaded", "changed", applied)
	case len(refused) == 0:
		a.log.Info("configuration read again: nothing has changed")
	}
	return now
}

// replaceMirrors replaces the running mirrors with those of configuration c. It changes nothing unless the new mirrors can be set up for
// every destination cluster.
func (a *app) replaceMirrors(c *config.Config) (err error) {
	var sets []*mirrorSet
	for _, h := range a.parts {
		if set, failed := h.newMirrors(h.config(c)); failed != nil {
			err = failed
		} else {
			sets = append(sets, set)
		}
	}
	if err == nil {
		err = a.reserveOwnNames(c)
		if err == nil {
			err = a.reloadFronts(c)
		}
	}
	for i, set := range sets {
		if err != nil {
			set.close()
			continue
		}
		h := a.parts[i]
		h.attachEnforcer(set)
		h.mirrors.replace(set)
		h.configureEnforcer(h.config(c))
		h.waves.SetMirrors(set.switchable)
		h.control.SetMirrors(declaredMirrors(h.config(c)))
		h.registrar.SetMirrors(fingerprints(h.config(c)))
	}
	return err
}

// fingerprints returns, by mirror, the settings that must be the same on all instances.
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

// configDiffTolerance is how long the instances' configurations may differ without a warning. They normally differ while a change is rolled
// out.
const configDiffTolerance = 30 * time.Second

// compareConfigs logs a warning when another instance has had different settings for the same mirror for a while. Of the two instances,
// only the one that started later warns, once for each difference.
func (h *clusterPart) compareConfigs(ctx context.Context) {
	if h.view.WaitReady(ctx) != nil {
		return
	}
	var known configDiffs
	for {
		changed := h.view.Changed()
		for _, d := range known.update(h.control.ConfigDifferences(), time.Now()) {
			if h.startedAfter(d.instance) {
				h.log.Warn("another instance has other settings for this mirror: whichever mirrors a partition follows its own; make them the same",
					"mirror", d.mirror, "instance", d.instance, "keys", d.keys)
			}
		}
		if !ctxsync.Wait(ctx, changed) { // The wait is short, because instances keep renewing their leases in the ledger.
			return
		}
		if !backoff.Sleep(ctx, time.Second) { // The pause limits the work, because the ledger changes all the time.
			return
		}
	}
}

// configDiffs tracks the mirrors that other instances configure differently from this instance, so that each lasting difference is logged
// once.
type configDiffs map[configDiffKey]*configDiff

// configDiffKey is the key of a configuration difference in [configDiffs]: the name of a mirror, and the id of another instance that
// configures this mirror differently.
type configDiffKey struct{ mirror, instance string }

// configDiff describes in which keys another instance's configuration of a mirror differs from this instance's, and since when. It is used
// to warn once about a difference that lasts.
type configDiff struct {
	configDiffKey
	keys     []string
	since    time.Time
	reported bool
}

// update stores how other instances' configurations currently differ from this instance's. Its first argument lists the differing keys, by
// mirror and instance. update returns the differences that have now lasted for configDiffTolerance. It returns each difference only once.
func (d *configDiffs) update(now map[string]map[string][]string, at time.Time) (toReport []*configDiff) {
	was := *d
	*d = configDiffs{}
	for mirror, by := range now {
		for instance, keys := range by {
			k := configDiffKey{mirror, instance}
			x := was[k]
			if x == nil {
				x = &configDiff{configDiffKey: k, since: at}
			}
			x.keys = keys
			if !x.reported && at.Sub(x.since) >= configDiffTolerance {
				x.reported = true
				toReport = append(toReport, x)
			}
			(*d)[k] = x
		}
	}
	return toReport
}

// startedAfter reports whether this instance was started after the instance with the id other.
func (h *clusterPart) startedAfter(other string) bool {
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
