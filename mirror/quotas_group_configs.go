package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/entities"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
)

// This file connects [Manager], which runs an instance's mirrors, to package entities, which copies group configs and client quotas.

// QuotaOptions are a mirror's settings for client quotas.
type QuotaOptions struct {
	Copy    bool             // if false, quotas are only compared
	Exclude []*regexp.Regexp // matches the principals whose quotas are left out
	// SourceUser and User are the names of Lockstep's users on the source and on the destination. Sure is true if User is certain to be
	// Lockstep's principal on the destination, because the brokers can't map it to another name. Default quotas could throttle Lockstep
	// itself, so they are copied only if Sure is true.
	SourceUser, User string
	Sure             bool
}

// Gap describes a group config or quota that clients have on the source, but would or might lack on the destination. It holds the cause and
// the remedy as text for the operator. Gap is only the public form of such a problem, and gapOf builds it.
type Gap struct {
	Cause, Remedy string
	// Denied is "source" or "destination" if Lockstep's user lacks a right on that cluster. Remedy is empty in that case.
	Denied string
	// Fault is true if Lockstep is configured to copy the config or quota, and so should have prevented the gap. It is false if Lockstep
	// only compares the clusters.
	Fault bool
}

func gapOf(g entities.Gap) Gap {
	return Gap{Cause: g.Cause, Remedy: g.Remedy, Denied: g.Denied, Fault: g.Fault}
}

// Comparison holds Kafka clients for a mirror's source and destination, and compares the two clusters' ACLs, group configs and client
// quotas. It changes nothing on either cluster.
type Comparison struct {
	Mirror              string
	Source, Destination *kgo.Client
	Notes               ledger.Notes // the notes in the destination's ledger; nil if there is no ledger
	MostGroups          int          // the maximum number of groups to compare; 0 means all
	Renaming            Renaming
}

// Compared is the result of a [Comparison] of group configs or client quotas between the source and the destination.
type Compared struct {
	InStep, Due int // InStep counts the values that the destination already has. Due counts the changes that a sync would make.
	Gaps        []Gap
}

// GroupConfigs compares the configs that are set on the selected groups.
func (c Comparison) GroupConfigs(ctx context.Context, selects func(group string) bool, keys ConfigFilter) (Compared, error) {
	return c.compare(ctx, groupConfigs(selects, keys))
}

// Quotas compares the client quotas.
func (c Comparison) Quotas(ctx context.Context, o QuotaOptions) (Compared, error) {
	return c.compare(ctx, entities.Quotas(entities.QuotaOptions(o), c.Renaming.names()))
}

func (c Comparison) compare(ctx context.Context, k *entities.Kind) (Compared, error) {
	d, err := k.Compare(ctx, entities.Mirror{
		Name:        wavenote.MirrorOf(c.Notes, c.Mirror),
		Source:      c.Source,
		Destination: c.Destination,
		Notes:       c.Notes,
		MaxEntities: c.MostGroups,
	})
	if err != nil {
		return Compared{}, err
	}
	out := Compared{InStep: d.InStep, Due: d.Changes}
	for _, g := range d.Gaps {
		out.Gaps = append(out.Gaps, gapOf(g))
	}
	return out, nil
}

func groupConfigs(selects func(string) bool, keys ConfigFilter) *entities.Kind {
	return entities.Groups(func(name string) bool { return name != Group && !ledger.IsDrillTopic(name) && selects(name) }, keys.rules())
}

// clientConfigSync keeps one kind of client setting in sync from the source to the destination. A mirror has one for group configs and one
// for client quotas. It implements [failover.EntitySyncer].
//
// These settings are not divided among a mirror's waves. Like ACLs, they are synced once for the mirror and all its waves. Otherwise each
// wave would mistake the other waves' copies for values that were set on the destination.
type clientConfigSync struct {
	name lossnote.Kind
	kind func() *entities.Kind // called once for each sync
	s    *runningMirror
	wake jobs.WakeChan // requests a sync
	lock *ctxsync.Lock // a lock that the mirror shares with its waves
}

func (s *runningMirror) newClientConfigSyncs() (all []failover.EntitySyncer) {
	if s.o.Groups != nil {
		kind := groupConfigs(s.o.Groups.Filter.Match, s.o.Configs)
		all = append(all, &clientConfigSync{
			name: kind.Name, s: s, wake: s.changes.groupConfigs, lock: &s.groupConfigsLock,
			kind: func() *entities.Kind { return kind },
		})
	}
	if s.o.ACLs.Quotas.Copy {
		all = append(all, &clientConfigSync{
			name: lossnote.Quotas, s: s, wake: s.changes.quotas, lock: &s.quotasLock,
			kind: func() *entities.Kind {
				return entities.Quotas(entities.QuotaOptions(s.o.ACLs.Quotas), s.o.ACLs.Renaming.names())
			},
		})
	}
	return all
}

// sourceOwnsConfigs reports whether group configs and client quotas must still be copied from the source. That is the case while any of the
// mirror's topics is still mirrored. Afterwards the clients use the destination, and the values there must not be overwritten. So these
// settings are always copied in the same direction as the records.
func (s *runningMirror) sourceOwnsConfigs() bool {
	view := s.m.opts.View
	from := s.sourceID()
	return !view.ClientLocation(s.o.Name).OnThisCluster && !s.topics.Deleted() && anyMirrored(view, func(r *ledger.PartitionState) bool {
		return r.Mirror == s.o.Name && cmp.Or(r.SourceCluster, from) == from && s.o.Filter.Match(r.Topic)
	})
}

// anySourceOwnsConfigs reports whether group configs and client quotas must still be copied from the source. That is the case while the
// mirror or any of its waves still mirrors a topic.
func (c *sharedSource) anySourceOwnsConfigs() bool {
	return slices.ContainsFunc(c.parts, (*runningMirror).sourceOwnsConfigs)
}

// switchAttempts returns a number that grows whenever a planned switch of the mirror or of one of its waves becomes ARMED. now reports
// whether such a switch is ARMED at the moment.
func (c *sharedSource) switchAttempts(view *ledger.View) (attempts int64, now bool) {
	for _, s := range c.parts {
		st := view.Switch(s.o.Name)
		attempts += st.Attempt
		plannedAndArmed := st.Step == epoch.SwitchArmed && !st.Lost // Lost marks `switch --lost`, whose source can't be read.
		now = now || plannedAndArmed
	}
	return attempts, now
}

// anyMirrored reports whether a ledger has a partition that is still being mirrored and for which counts returns true.
func anyMirrored(view *ledger.View, counts func(*ledger.PartitionState) bool) (found bool) {
	view.Each(func(p *ledger.Partition) {
		switch r := p.Record; {
		case found:
			// One such partition is enough.
		case r == nil || r.State == epoch.StateStopped:
			// The partition's ledger entry can't be read, or the partition has failed over.
		case view.FailoverDue(p):
			// A switch has moved the clients for good, and the partition is about to fail over.
		case ledger.IsDrillTopic(p.Topic):
			// A drill's stand-in topic doesn't count, because it can be mirrored even after all real topics have failed over.
		case deletenote.IsHidden(view, p.Topic):
			// A deleted topic's hidden copy never fails over.
		default:
			found = counts(r)
		}
	})
	return found
}

// configSyncTimeout is the timeout of one sync of group configs or quotas.
const configSyncTimeout = time.Minute

func (e *clientConfigSync) Kind() string { return string(e.name) }

// Follow syncs the group configs or quotas after each sync of the topics, and after a client has changed them through a front. It also
// syncs when a switch becomes ARMED, so that nothing is left to do while the fronts make requests wait. Only one instance does this work:
// the owner of the ledger partition that stores the mirror's ACLs.
//
// For a wave, Follow syncs nothing. It only deletes the wave's ledger entry about configs that have vanished from the source. An earlier
// release may have written such an entry.
func (e *clientConfigSync) Follow(ctx context.Context) {
	s, view := e.s, e.s.m.opts.View
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	// Each sync of the topics triggers a sync of the configs. topicsSynced is the time of the last such trigger. synced is when the last
	// sync of the configs began.
	var topicsSynced, synced time.Time
	var served int64
	var logged string
	var requested bool // a client has changed the configs since the last sync began
	for ctx.Err() == nil {
		changed := view.SwitchChanged()
		at := s.topics.State().At
		attempts, armed := s.switchAttempts(view)
		armed = armed && attempts != served
		switch {
		case !s.m.owned.Has(ledger.ACLsPartition(s.o.Name)):
			if !topicsSynced.IsZero() {
				topicsSynced = time.Time{}
				synced = time.Time{}
				s.warn(e.warningKind())
			}
		case at.IsZero():
		case armed, requested, !at.Equal(topicsSynced) && time.Since(synced) >= s.o.Refresh/2:
			// The topics may be synced far more often than the configs need to be.
			topicsSynced = at
			requested = false
			if armed {
				served = attempts
			}
			synced = time.Now()
			if s != s.wholeMirror() || !s.anySourceOwnsConfigs() {
				synced = time.Time{}
			}
			logged = e.syncAndWarn(ctx, !synced.IsZero(), logged)
		}
		select {
		case <-changed:
		case <-e.wake:
			requested = true
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (e *clientConfigSync) warningKind() string {
	if e.name == lossnote.Quotas {
		return "quotas"
	}
	return "group_configs"
}

// syncAndWarn syncs once if shouldSync is true. Then it publishes the warnings, and returns their text. It also logs the text, unless the
// text equals logged.
func (e *clientConfigSync) syncAndWarn(ctx context.Context, shouldSync bool, logged string) (text string) {
	ctx, cancel := context.WithTimeout(ctx, configSyncTimeout)
	defer cancel()
	var gaps []entities.Gap
	var err error
	if shouldSync {
		gaps, err = e.sync(ctx, true)
	} else {
		// Nothing is synced, because e belongs to a wave or because the clients already use the destination. The ledger may still say that
		// the destination keeps configs that have vanished from the source. That entry is obsolete, so clear it.
		err = e.s.storeKept(ctx, e.name, nil, "")
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return logged
	}
	if err != nil {
		gaps = []entities.Gap{{Fault: true, Problem: problem.Problem{
			Cause:  fmt.Sprintf("the %s may not be in step with the source: %v", e.name, err),
			Remedy: "Lockstep tries again every metadata_refresh",
		}}}
	}
	var list []problem.Problem
	for _, g := range gaps {
		if g.Denied != "" {
			g.Remedy = problem.Say("%s prints the command that grants the right", problem.Run("check")).Words
		}
		if g.Fault {
			list = append(list, problem.Problem{Cause: g.Cause + ": " + g.Remedy})
			text += g.Cause + ". "
		}
	}
	e.s.warn(e.warningKind(), list...)
	if text != "" && text != logged {
		e.s.log.Warn("clients would lack some of their configs after a failover", "detail", text)
	}
	return text
}

// sync makes the destination's group configs or quotas match the source's. regular is true for the periodic sync, which only one instance
// runs. The periodic sync updates the ledger even if no value has to change. Any other call writes nothing in that case.
func (e *clientConfigSync) sync(ctx context.Context, regular bool) ([]entities.Gap, error) {
	if err := e.lock.Acquire(ctx); err != nil {
		return nil, err
	}
	defer e.lock.Release()
	s := e.s.wholeMirror()
	kind := e.kind()
	m := entities.Mirror{Name: s.o.Name, Waves: s.o.Waves.Waves(), Source: s.client, Destination: s.m.client, Notes: s.m.opts.View}
	m.FrontLedgers = s.frontLedgers()
	if e.name == lossnote.GroupConfigs {
		// Only group configs belong to a wave. A quota belongs to none, because its user may have clients in several waves.
		m.Moved = s.hasMoved()
	}
	if theirs, _ := (topicSyncHooks{s}).Followed(); theirs != nil {
		m.Reverse = func() entities.ReverseCopies {
			copied := confignote.CopiedFrom(theirs, e.Kind(), s.m.clusterID())
			return entities.ReverseCopies{Copied: copied.Set, Outdated: copied.Was, Runs: len(copied.Set) > 0 && s.mirrorsBack(theirs)}
		}
	}
	d, err := kind.Compare(ctx, m)
	if err == nil && s.isNewLoss(e.name, d.Kept) {
		s.awaitFrontNotes(ctx)
		d, err = kind.Compare(ctx, m)
	}
	if err != nil {
		return nil, err
	}
	switch {
	case d.NotCompared:
		return d.Gaps, nil // Nothing could be compared, and d.Gaps holds the reason.
	case d.Changes == 0 && !regular:
		return d.Gaps, nil // No value has to change, so updating the ledger is left to the regular sync.
	case d.Changes > 0 && !s.anySourceOwnsConfigs():
		// All of the mirror's topics have failed over meanwhile, so the clients now use the destination. The values that they set there
		// must not be overwritten.
		return d.Gaps, nil
	}

	if err := s.storeKept(ctx, e.name, d.Kept, d.KeptExample); err != nil {
		return nil, err
	}
	err = kind.Apply(ctx, m, d, s.sourceID(), s.m.opts.Writer)
	if err == nil && d.Changes > 0 {
		s.log.Info("clients' configs brought in step", "kind", e.name, "changes", d.Changes)
	}
	return d.Gaps, err
}

// mirrorsBack reports whether any topic is still mirrored in the opposite direction, from this cluster to the source. The argument is the
// source's ledger.
func (s *runningMirror) mirrorsBack(theirs *ledger.View) bool {
	self := s.m.clusterID()
	return anyMirrored(theirs, func(r *ledger.PartitionState) bool {
		return r.SourceCluster == self && !theirs.ClientLocation(r.Mirror).OnThisCluster
	})
}

func (e *clientConfigSync) FinalSync(ctx context.Context) error {
	if !e.s.anySourceOwnsConfigs() {
		return nil
	}
	_, err := e.sync(ctx, false)
	return err
}
