package app

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/lockstep-kafka/lockstep/cmd/internal/clients/parity"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// mirrorSet holds all mirrors that were built from one version of the configuration. A reload replaces the whole set: the old set shuts
// down cleanly, and the new set continues from the state in the ledger.
type mirrorSet struct {
	manager    *mirror.Manager // nil if no mirror is configured
	reg        *prometheus.Registry
	tls        []tlsconf.Reloader
	switchable map[string]*switchover.Mirror
	sources    []sourceWatch // empty at two sites, where each cluster has a part of its own
}

func (s *mirrorSet) close() {
	if s.manager != nil {
		s.manager.Close()
	}
}

// mirrorSlot holds the set of mirrors that is running, and the set that a configuration reload has scheduled to replace it. Other
// components reach the running mirrors through the slot, so that a reload doesn't affect them.
type mirrorSlot struct {
	emptyManager mirror.Manager
	mu           sync.Mutex
	current      *mirrorSet
	next         *mirrorSet
	ended        bool // runMirrors has returned, so no further set will run
	// wake signals that a reload has scheduled a new set of mirrors. A signal can be outdated, because that set may have been started
	// already.
	wake chan struct{}
}

func newMirrorSlot(first *mirrorSet) *mirrorSlot {
	return &mirrorSlot{current: first, wake: make(chan struct{}, 1)}
}

// manager returns the manager of the running mirrors. If no mirror is configured, it returns an empty manager, which supports only queries
// and returns no data.
func (s *mirrorSlot) manager() *mirror.Manager { return cmp.Or(s.running(), &s.emptyManager) }

// running returns the manager of the running mirrors, or nil if no mirror is configured.
func (s *mirrorSlot) running() *mirror.Manager {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current.manager
}

// tlsFiles returns the TLS files for the sources of the running mirrors.
func (s *mirrorSlot) tlsFiles() []tlsconf.Reloader {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current.tls
}

// sourceWatches returns the watches on the sources of the running mirrors.
func (s *mirrorSlot) sourceWatches() []sourceWatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current.sources
}

// Gather returns the metrics of the running mirrors.
func (s *mirrorSlot) Gather() ([]*dto.MetricFamily, error) {
	s.mu.Lock()
	reg := s.current.reg
	s.mu.Unlock()
	return reg.Gather()
}

// replace schedules next to replace the running set of mirrors.
func (s *mirrorSlot) replace(next *mirrorSet) {
	s.mu.Lock()
	old := s.next
	s.next = next
	if s.ended {
		old = next
		s.next = nil
	}
	s.mu.Unlock()
	if old != nil {
		old.close()
	}
	ctxsync.Wake(s.wake)
}

// hasNext reports whether a configuration reload has built new mirrors that wait to replace the running ones. The caller must check this
// before it shuts the running mirrors down for a reload, because they can't be started again.
func (s *mirrorSlot) hasNext() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.next != nil
}

// advance makes the scheduled set the current one.
func (s *mirrorSlot) advance() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next != nil {
		s.current = s.next
		s.next = nil
	}
}

// nextHasMirrors reports whether a set is scheduled that contains at least one mirror.
func (s *mirrorSlot) nextHasMirrors() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.next != nil && s.next.manager != nil
}

// end is called at shutdown, when no more mirrors will run. If a configuration reload has built new mirrors that have not started yet, end
// closes them.
func (s *mirrorSlot) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	if s.next != nil {
		s.next.close()
		s.next = nil
	}
}

// runMirrors runs the mirrors of the newest configuration until ctx ends. It returns an error if the mirrors end by themselves.
func (h *clusterPart) runMirrors(ctx context.Context, address string) error {
	defer h.mirrors.end()
	if m := h.mirrors.current.manager; m != nil && ctx.Err() == nil {
		m.LookAhead()
	}
	err := ctx.Err()
	if err == nil && h.waitView(ctx) {
		err = h.checkUniqueID(address)
	}
	if err != nil || ctx.Err() != nil {
		h.mirrors.current.close()
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	for {
		again, err := h.runOnce(ctx, h.mirrors.current)
		if err != nil {
			h.log.Error("the mirrors have ended, so this instance ends", "err", err)
		}
		if !again || err != nil {
			return err
		}
		h.mirrors.advance()
		h.log.Info("the mirrors run with their new settings")
	}
}

// runOnce runs one set of mirrors until ctx ends or another set is scheduled. again is true if another set is scheduled.
func (h *clusterPart) runOnce(ctx context.Context, set *mirrorSet) (again bool, err error) {
	run, stop := context.WithCancel(ctx)
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() { tlsconf.Watch(run, filePollInterval, h.log, set.tls...) })
	for _, w := range set.sources {
		wg.Go(func() { w.run(run) })
	}
	done := make(chan error, 1)
	if set.manager != nil {
		wg.Go(func() { done <- set.manager.Run(run) })
	}
	for ended := false; !again && !ended; {
		select {
		case err := <-done: // the manager ended by itself
			return false, err
		case <-ctx.Done():
			ended = true
		case <-h.mirrors.wake:
			again = h.mirrors.hasNext()
		}
	}
	if again && set.manager != nil && h.mirrors.nextHasMirrors() {
		set.manager.Stay()
	}
	stop()
	if set.manager == nil {
		return again, nil
	}
	err = <-done
	if again && err != nil && ctx.Err() == nil {
		h.log.Warn("the mirrors ended with an error before their new settings are taken", "err", err)
		err = nil
	}
	return again && ctx.Err() == nil, err
}

// newMirrors builds a configuration's mirrors without connecting them.
func (h *clusterPart) newMirrors(c *config.Config) (*mirrorSet, error) {
	set := &mirrorSet{reg: prometheus.NewRegistry(), switchable: map[string]*switchover.Mirror{}}
	if len(c.Mirrors) == 0 {
		return set, nil
	}
	// Rewritten batches need buffers in addition to the memory limit, so the pool keeps twice that limit. A smaller pool would allocate
	// these buffers again for every fetch.
	pool := &kconn.Pool{Keep: 2 * int(c.Limits.MirrorMemory)}
	dialer := func(on network.Net, s brokerlogin.Security) *kconn.Dialer { return h.newDialer(c, on, s, pool) }
	o := mirror.Options{
		Destination: mirror.Access{Client: h.opts, Dialer: dialer(h.process.net, h.sec)},
		View:        h.view, Writer: h.writer, MemoryLimit: int64(c.Limits.MirrorMemory),
		Unclean: h.uncleanElections, MaxBytesPerSecond: h.settings.maxBytesPerSecond, Unsaved: &h.process.unsaved[h.index],
		Guest: h.isGuest(c), InstanceID: c.Instance.ID, SessionTimeout: c.Instance.SessionTimeout.Std(), Logger: h.log, Registerer: set.reg,
	}
	o.Urgent = c.TwoWay() && len(c.Mirrors[0].ZeroLoss.ProtectedTopics()) > 0
	sources := map[string]mirror.Access{} // by mirror; a wave uses its mirror's entry
	for _, m := range c.MirrorsAndWaves() {
		mo, err := mirrorOptions(c, &m)
		if _, known := sources[m.MirrorName()]; !known {
			on, client, sec, failed := h.sourceAccess(c, &m)
			err = cmp.Or(failed, err)
			if err == nil {
				sources[m.MirrorName()] = mirror.Access{Client: client, Dialer: dialer(on, sec)}
			}
			if !c.TwoWay() {
				set.sources = append(set.sources, h.newSourceWatch(c, &m, client, sec))
			}
			if sec.TLS != nil {
				set.tls = append(set.tls, sec.TLS)
			}
		}
		if err != nil {
			return nil, fmt.Errorf("mirror %s: %w", m.Name, err)
		}
		mo.Source = sources[m.MirrorName()]
		mo.Waves = mo.Waves.With(&h.adopted)
		if c.TwoWay() {
			mo.SourceLedger = h.other().view
			mo.ACLs.Renaming = h.renaming(c)
		}
		o.Mirrors = append(o.Mirrors, mo)
		set.switchable[m.Name] = h.newSwitchMirror(c, &m, &mo)
	}
	var err error
	set.manager, err = mirror.New(o)
	if err != nil {
		return nil, err
	}
	return set, nil
}

func (h *clusterPart) renaming(c *config.Config) mirror.Renaming {
	return parity.Renaming(c, h.users, epoch.Side(h.index))
}

// mirrorOptions converts a mirror's configuration into its options. It leaves out the settings for connecting to the source.
func mirrorOptions(c *config.Config, m *config.Mirror) (mirror.MirrorOptions, error) {
	o := mirror.MirrorOptions{
		Name:              m.Name,
		UncleanElections:  m.UncleanLeaderElection,
		DeleteAfter:       m.Topics.DeleteAfter.Std(),
		UndoFor:           m.Topics.UndoFor.Std(),
		WatchAfterStop:    m.WatchAfterFailover.Std(),
		ReplicationFactor: m.ReplicationFactor,
		MinCompactionLag:  m.MinCompactionLag.Std(),
		Refresh:           m.MetadataRefresh.Std(),
		Tuning: mirror.Tuning{
			Acks:                   -1,
			FetchMaxBytes:          int32(m.FetchMaxBytes),
			FetchPartitionMaxBytes: int32(m.FetchPartitionMaxBytes),
			FetchWaitMax:           m.FetchWaitMax.Std(),
			RetryMin:               m.RetryBackoffMin.Std(),
			RetryMax:               m.RetryBackoffMax.Std(),
			RetryAttempts:          m.RetryAttempts,
			BumpStep:               m.BumpStep,
			KeepBatches:            !m.MergeSmallBatches,
			SpoolMaxBytes:          int64(m.SpoolMaxBytes),
			Fronted: slices.ContainsFunc(c.Listeners, func(l config.Listener) bool {
				return l.FrontMirror == m.MirrorName()
			}),
		},
	}
	if m.Acks == config.AcksLeader {
		o.Acks = 1
	}
	var errs [7]error
	o.Waves, errs[0] = m.Selection()
	o.Filter, errs[1] = mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
	o.Configs, errs[2] = mirror.NewConfigFilter(m.Configs.Include, m.Configs.Exclude)
	o.ACLs, errs[3] = parity.ACLOptions(m, c.Destination)
	if m.Groups.Enabled {
		o.Groups = &mirror.GroupOptions{Interval: m.Groups.Interval.Std()}
		o.Groups.Filter, errs[4] = mirror.NewTopicFilter(m.Groups.Include, m.Groups.Exclude)
	}
	if m.SameOffsets.Enabled {
		o.SameOffsets = &mirror.SameOffsets{Room: int64(m.SameOffsets.Room), Anew: c.CopyIsUnused(m)}
		o.SameOffsets.RoomFor, errs[5] = mirror.NewTopicFilter(m.SameOffsets.RoomFor, nil)
	}
	if m.Topics.BeginAt.SkipsRecords() {
		o.Begin = &mirror.BeginOptions{At: m.Topics.BeginAt.Time()}
		o.Begin.Topics, errs[6] = mirror.NewTopicFilter(m.Topics.BeginFor, nil)
	}
	if err := cmp.Or(errs[:]...); err != nil {
		return o, err
	}
	if m.Topics.OnExclude == config.OnExcludeHold {
		o.Filter = o.Filter.Holding()
	}
	if m.Topics.SourceIDs == config.SourceIDsAll {
		o.Filter = o.Filter.WithAllSourceIDs()
	}
	return o, nil
}
