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
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/entities"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
)

// This file connects package entities, which mirrors groups' configs and quotas.

// QuotaOptions are a mirror's settings for client quotas.
type QuotaOptions struct {
	Copy    bool             // otherwise they are only compared
	Exclude []*regexp.Regexp // matches the principals whose quotas are left out
	// SourceUser and User are the names of Lockstep's users on the source and the destination. Sure says that the
	// destination's brokers can't map the latter to another. Only then are default quotas copied.
	SourceUser, User string
	Sure             bool
}

// Gap is something that clients have on the source, and would or might lack on the destination.
type Gap struct {
	Cause, Remedy string
	// Denied is "source" or "destination" if Lockstep's user lacks a right there. The gap has no remedy then.
	Denied string
	// Fault says that the configuration asks for a copy.
	Fault bool
}

// Comparison compares what the brokers of a mirror's clusters keep for clients. It changes nothing.
type Comparison struct {
	Mirror              string
	Source, Destination *kgo.Client
	Notes               ledger.Notes // of the destination's ledger; nil if there is none
	MostGroups          int          // 0 compares all
	Renaming            Renaming
}

// Compared is the result of a [Comparison].
type Compared struct {
	InStep, Due int // count the values that the destination has, and the changes that a sync would make
	Gaps        []Gap
}

// GroupConfigs compares the configs that are set on the selected groups.
func (c Comparison) GroupConfigs(ctx context.Context, selects func(group string) bool, keys ConfigFilter) (Compared, error) {
	return c.compare(ctx, groupConfigs(selects, keys))
}

// Quotas compares the client quotas.
func (c Comparison) Quotas(ctx context.Context, o QuotaOptions) (Compared, error) {
	return c.compare(ctx, entities.Quotas(entities.QuotaOptions(o), c.Renaming.now()))
}

func (c Comparison) compare(ctx context.Context, k *entities.Kind) (Compared, error) {
	d, err := k.Compare(ctx, entities.Mirror{
		Name:        wavenote.Whole(c.Notes, c.Mirror),
		Source:      c.Source,
		Destination: c.Destination,
		Notes:       c.Notes,
		Most:        c.MostGroups,
	})
	if err != nil {
		return Compared{}, err
	}
	out := Compared{InStep: d.InStep, Due: d.Due}
	for _, g := range d.Gaps {
		out.Gaps = append(out.Gaps, Gap(g))
	}
	return out, nil
}

func groupConfigs(selects func(string) bool, keys ConfigFilter) *entities.Kind {
	return entities.Groups(func(name string) bool { return name != Group && !ledger.IsDrillTopic(name) && selects(name) }, keys.rules())
}

// entitySync keeps one kind in step. It implements [failover.Entities].
//
// A mirror and its waves select the same entities. So each sync is the whole mirror's, as with ACLs, or else each part would take
// the others' copies for the destination's own.
type entitySync struct {
	name lossnote.Kind
	kind func() *entities.Kind // for one sync
	s    *source
	turn *turn.Turn // of the whole mirror
}

func (s *source) newEntitySyncs() (all []failover.Entities) {
	if s.o.Groups != nil {
		kind := groupConfigs(s.o.Groups.Filter.Match, s.o.Configs)
		all = append(all, &entitySync{name: kind.Name, s: s, turn: &s.groupConfigsTurn, kind: func() *entities.Kind { return kind }})
	}
	if s.o.ACLs.Quotas.Copy {
		all = append(all, &entitySync{name: lossnote.Quotas, s: s, turn: &s.quotasTurn, kind: func() *entities.Kind {
			return entities.Quotas(entities.QuotaOptions(s.o.ACLs.Quotas), s.o.ACLs.Renaming.now())
		}})
	}
	return all
}

// leads reports whether the source has the last word about its clients' configs. It has while any of its topics is
// mirrored. After that they belong to the clients here, as a failed-over topic's do. So of two mirrors in opposite
// directions, only the one that carries records carries these.
func (s *source) leads() bool {
	view := s.m.opts.View
	from := s.cluster()
	return !view.ClientLocation(s.o.Name).OnThisCluster && !s.topics.Deleted() && anyMirrored(view, func(r *ledger.PartitionState) bool {
		return r.Mirror == s.o.Name && cmp.Or(r.SourceCluster, from) == from && s.o.Filter.Match(r.Topic)
	})
}

// anyLeads reports whether the mirror or any of its waves leads.
func (c *common) anyLeads() bool { return slices.ContainsFunc(c.parts, (*source).leads) }

// armed returns a number that grows whenever a planned switch of the mirror or of a wave is armed, and whether one is now.
func (c *common) armed(view *ledger.View) (attempts int64, now bool) {
	for _, s := range c.parts {
		st := view.Switch(s.o.Name)
		attempts += st.Attempt
		plannedAndArmed := st.Step == epoch.SwitchArmed && !st.Lost // Lost marks `switch --lost`, whose source can't be read.
		now = now || plannedAndArmed
	}
	return attempts, now
}

// anyMirrored reports whether a ledger has a partition that counts and is not STOPPED.
func anyMirrored(view *ledger.View, counts func(*ledger.PartitionState) bool) (found bool) {
	view.Each(func(p *ledger.Partition) {
		switch r := p.Record; {
		case found:
			// One such partition is enough.
		case r == nil || r.State == epoch.StateStopped:
			// The partition's ledger entry can't be read, or it has failed over.
		case view.FailoverDue(p):
			// A switch has moved the clients for good, and the partition is about to fail over.
		case ledger.IsDrillTopic(p.Topic):
			// A drill's topic says nothing about where the clients are.
		default:
			found = counts(r)
		}
	})
	return found
}

// entityLimit bounds one sync.
const entityLimit = time.Minute

func (e *entitySync) Kind() string { return string(e.name) }

// Follow syncs after the topics were synced, and when a switch is armed, so that nothing is left to do behind its fence.
// Only the instance that keeps the whole mirror's ACLs does so. A wave merely ends a loss that an earlier release has noted for it.
func (e *entitySync) Follow(ctx context.Context) {
	s, view := e.s, e.s.m.opts.View
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	var looked, synced time.Time // the newest sync of the topics that was seen, and when the newest one here began
	var served int64
	var told string
	for ctx.Err() == nil {
		changed := view.SwitchChanged()
		at := s.topics.State().At
		attempts, armed := s.armed(view)
		armed = armed && attempts != served
		switch {
		case !s.m.owned.Has(ledger.ACLsPartition(s.o.Name)):
			if !looked.IsZero() {
				looked = time.Time{}
				synced = time.Time{}
				s.warn(e.warningKind())
			}
		case at.IsZero():
		case armed, !at.Equal(looked) && time.Since(synced) >= s.o.Refresh/2: // topics may be synced far more often
			looked = at
			if armed {
				served = attempts
			}
			synced = time.Now()
			if s != s.whole() || !s.anyLeads() {
				synced = time.Time{}
			}
			told = e.round(ctx, !synced.IsZero(), told)
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (e *entitySync) warningKind() string {
	if e.name == lossnote.Quotas {
		return "quotas"
	}
	return "group_configs"
}

// round syncs once, and publishes the warnings. It logs them unless it has told them already, and returns them.
func (e *entitySync) round(ctx context.Context, leads bool, told string) (text string) {
	ctx, cancel := context.WithTimeout(ctx, entityLimit)
	defer cancel()
	var gaps []entities.Gap
	var err error
	if leads {
		gaps, err = e.sync(ctx, true)
	} else { // what was kept is in use now
		err = e.s.noteKept(ctx, e.name, 0, "")
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return told
	}
	if err != nil {
		gaps = []entities.Gap{
			{
				Fault:  true,
				Cause:  fmt.Sprintf("the %s may not be in step with the source: %v", e.name, err),
				Remedy: "Lockstep tries again every metadata_refresh",
			},
		}
	}
	var list []Warning
	for _, g := range gaps {
		if g.Denied != "" {
			g.Remedy = problem.Say("%s prints the command that grants the right", problem.Run("check")).Words
		}
		if g.Fault {
			list = append(list, Warning{Text: g.Cause + ": " + g.Remedy})
			text += g.Cause + ". "
		}
	}
	e.s.warn(e.warningKind(), list...)
	if text != "" && text != told {
		e.s.log.Warn("clients would lack some of their configs after a failover", "detail", text)
	}
	return text
}

// sync brings the destination in step. keeper is true for the regular sync, which only one instance runs. Any other caller writes only if
// something has to change.
func (e *entitySync) sync(ctx context.Context, keeper bool) ([]entities.Gap, error) {
	if err := e.turn.Take(ctx); err != nil {
		return nil, err
	}
	defer e.turn.End()
	s := e.s.whole()
	kind := e.kind()
	m := entities.Mirror{Name: s.o.Name, Waves: s.o.Waves.Waves(), Source: s.client, Destination: s.m.client, Notes: s.m.opts.View}
	if e.name == lossnote.GroupConfigs { // a quota has no home, because its user may have clients in several waves
		m.Moved = s.hasMoved()
	}
	if theirs, _ := (topicsHost{s}).Followed(); theirs != nil {
		m.Back = func() entities.Back {
			copied := confignote.CopiedFrom(theirs, e.Kind(), s.m.self())
			return entities.Back{Copied: copied.Set, Outdated: copied.Was, Runs: len(copied.Set) > 0 && s.mirrorsBack(theirs)}
		}
	}
	d, err := kind.Compare(ctx, m)
	if err != nil {
		return nil, err
	}
	switch {
	case d.Blind:
		return d.Gaps, nil // Nothing could be compared, and the gaps say why.
	case d.Due == 0 && !keeper:
		return d.Gaps, nil // No value has to change, so updating the ledger is left to the regular sync.
	case d.Due > 0 && !s.anyLeads():
		return d.Gaps, nil // The last topic has failed over meanwhile. Changes would overwrite configs that now belong to the clients here.
	}

	var example string
	if len(d.Kept) > 0 {
		example = d.Kept[0]
	}
	if err := s.noteKept(ctx, e.name, len(d.Kept), example); err != nil {
		return nil, err
	}
	err = kind.Apply(ctx, m, d, s.cluster(), s.m.opts.Writer)
	if err == nil && d.Due > 0 {
		s.log.Info("clients' configs brought in step", "kind", e.name, "changes", d.Due)
	}
	return d.Gaps, err
}

// mirrorsBack is leads for the source's own Lockstep, whose ledger is theirs.
func (s *source) mirrorsBack(theirs *ledger.View) bool {
	self := s.m.self()
	return anyMirrored(theirs, func(r *ledger.PartitionState) bool {
		return r.SourceCluster == self && !theirs.ClientLocation(r.Mirror).OnThisCluster
	})
}

func (e *entitySync) Carry(ctx context.Context) error {
	if !e.s.anyLeads() {
		return nil
	}
	_, err := e.sync(ctx, false)
	return err
}
