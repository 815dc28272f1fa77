package entities

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Kind is groups' configs or quotas, with one mirror's settings for them.
type Kind struct {
	Name lossnote.Kind
	cluster

	copies  bool                             // otherwise they are only compared
	selects func(entity string) bool         // the others are no business of this mirror
	leaves  func(entity, key string) *reason // says why a value of a selected entity is not copied
	// modest makes Lockstep set only keys that the destination lacks, and take back what is no longer selected, as with
	// ACLs. Otherwise the source's value wins, as with topics' configs.
	modest bool
	adapt  func(want, here, ours Values) // adds what the wanted values call for; it may be nil
	rename func(facts, gaps) facts       // nil if both clusters have the same names
	show   func(entity string) string
	orElse string // ends a remedy with the way to do without
}

// refusals are the destination's reasons by entity and key.
type refusals = map[string]map[string]error

// cluster is how a kind is read and written.
type cluster interface {
	// source returns the values of the selected entities. It may leave out all but most of them, unless that is 0.
	// known are those that had values before.
	source(ctx context.Context, cl *kgo.Client, known Values, most int) (reading, error)
	// destination returns at least the values for the entities and keys that occur in some.
	destination(ctx context.Context, cl *kgo.Client, some ...Values) (reading, error)
	alter(ctx context.Context, cl *kgo.Client, changes map[string]topicrules.Plan, validateOnly bool) (refusals, error)
}

// reading is a cluster's answer.
type reading struct {
	values  Values
	failed  map[string]error // by entity
	skipped []string
}

// Mirror is where a kind is compared.
type Mirror struct {
	Name                string
	Source, Destination *kgo.Client
	Notes               ledger.Notes // nil if the destination has no ledger
	Back                func() Back  // nil if the source has no Lockstep
	Most                int          // bounds the entities that are compared; 0 means all
	// Waves are the mirror's. Earlier releases kept a note for each, which a sync takes over.
	Waves []string
	// Moved selects the entities whose clients are at the destination already. Nothing of them changes, but the note keeps what
	// Lockstep has set, which the way back needs. It may be nil.
	Moved func(entity string) bool
}

// memory returns what the mirror and its waves have set. Where their notes differ, the one that has the destination's value counts.
func (k *Kind) memory(m Mirror, here Values) (confignote.Entities, error) {
	all := confignote.Entities{Set: Values{}, Was: Values{}}
	merge := func(into, from Values) {
		for entity, values := range from {
			for key, v := range values {
				if _, known := into[entity][key]; !known || here.Has(entity, key, v) {
					into.Put(entity, key, v)
				}
			}
		}
	}
	for _, name := range append([]string{m.Name}, m.Waves...) {
		e, err := confignote.ReadEntities(m.Notes, string(k.Name), name)
		if err != nil {
			return all, err
		}
		merge(all.Set, e.Set)
		merge(all.Was, e.Was)
	}
	return all, nil
}

// Diff is the result of a comparison.
type Diff struct {
	InStep, Due int // count the values that the destination has, and the changes that it would take
	Gaps        []Gap
	Kept        []string // names the entities that the source has lost at once
	// Blind says that nothing could be compared, for a reason that Gaps has.
	Blind bool

	plan *plan
}

// Compare changes nothing. Its error is one that may pass, such as a broker's silence. Lasting ones become gaps.
func (k *Kind) Compare(ctx context.Context, m Mirror) (*Diff, error) {
	blind := func(role string, err error) (*Diff, error) {
		if !lasting(err) {
			return nil, fmt.Errorf("read the %s of the %s: %w", k.Name, role, err)
		}
		return &Diff{Blind: true, Gaps: gaps{k.unread(role, err): {"the source's " + string(k.Name)}}.list()}, nil
	}
	before, _ := k.memory(m, nil) // the error comes again below
	there, back, err := k.readSource(ctx, m, before.Set)
	if err != nil {
		return blind(source, err)
	}
	f := facts{there: there.values, Back: back, unknown: map[string]bool{}, moved: map[string]bool{}, holds: func(gone, all int) bool {
		return lossnote.MustKeep(m.Notes, m.Name, k.Name, gone, all)
	}}
	var here reading
	if len(f.there)+len(before.Set)+len(f.Copied) > 0 {
		here, err = k.destination(ctx, m.Destination, f.there, before.Set, f.Copied)
		if err != nil {
			return blind(destination, err)
		}
	}
	// Another instance may have noted and set a value meanwhile, which must not pass for the destination's own.
	f.memory, err = k.memory(m, here.values)
	if err != nil {
		r := reason{
			cause:  "%s don't follow, because it is not known which ones Lockstep has set: " + err.Error(),
			remedy: "run the release that wrote that entry",
			fault:  true,
		}
		return &Diff{Blind: true, Gaps: gaps{r: {string(k.Name)}}.list()}, nil //nolint:nilerr // it is a gap
	}
	f.here = here.values
	for _, entity := range slices.Concat(there.skipped, slices.Collect(maps.Keys(there.failed)), slices.Collect(maps.Keys(here.failed))) {
		f.unknown[entity] = true
	}
	for _, entity := range entitiesOf(f.there, f.here) {
		f.moved[entity] = m.Moved != nil && m.Moved(entity)
	}
	p := k.plan(f)
	for role, r := range map[string]reading{source: there, destination: here} {
		for entity, err := range r.failed {
			p.gaps.add(k.unread(role, err), "the configs of "+k.show(entity))
		}
	}
	if len(there.skipped) > 0 {
		p.gaps.add(reason{
			cause:  "%s were not compared",
			remedy: problem.Say("run %s, which compares all", problem.Run("check")).Words,
		}, fmt.Sprintf("%d of the %s", len(there.skipped), k.Name))
	}
	if err := k.validate(ctx, m.Destination, p); err != nil {
		return nil, err
	}
	d := &Diff{InStep: p.inStep, Gaps: p.gaps.list(), plan: p}
	for _, c := range p.changes {
		d.Due += len(c.Alter) + len(c.Drop)
	}
	for _, entity := range p.kept {
		d.Kept = append(d.Kept, k.show(entity))
	}
	return d, nil
}

// readSource reads again if the source's Lockstep has changed a copy meanwhile, which would pass for the source's own value.
func (k *Kind) readSource(ctx context.Context, m Mirror, known Values) (there reading, back Back, err error) {
	for {
		if m.Back != nil {
			back = m.Back()
		}
		there, err = k.source(ctx, m.Source, known, m.Most)
		if err != nil || m.Back == nil || reflect.DeepEqual(back, m.Back()) {
			return there, back, err
		}
	}
}

// validate takes the changes out of a plan that won't be made. So the ledger never claims such a value, and a switch
// doesn't wait for it.
func (k *Kind) validate(ctx context.Context, dst *kgo.Client, p *plan) error {
	if !k.copies {
		for entity, c := range p.changes {
			for key, v := range c.Alter {
				if k.selects(entity) {
					p.gaps.add(reason{
						cause:  "the destination lacks %s",
						remedy: "set copy_quotas to always, or to never if they are to differ",
					}, k.value(entity, key, v))
				}
			}
		}
		clear(p.changes)
	}
	if len(p.changes) == 0 {
		return nil
	}
	refused, err := k.alter(ctx, dst, p.changes, true)
	if lasting(err) {
		refused = refuseAll(p.changes, err)
		err = nil
	}
	for entity, keys := range refused {
		for key, why := range keys {
			if v, alters := p.changes[entity].Alter[key]; alters {
				p.gaps.add(k.refusal(why), k.value(entity, key, v))
			} else {
				p.gaps.add(k.refusal(why), "the removal of "+k.value(entity, key, p.memory.Set[entity][key]))
			}
			p.without(entity, key)
		}
	}
	return err
}

func refuseAll(changes map[string]topicrules.Plan, why error) refusals {
	refused := refusals{}
	for entity, c := range changes {
		refused[entity] = map[string]error{}
		for key := range c.ByKey() {
			refused[entity][key] = why
		}
	}
	return refused
}

// Apply stores the plan in the ledger, and then carries it out. In that order a crash leaves no value that the ledger
// doesn't know. from is the source's id.
func (k *Kind) Apply(ctx context.Context, m Mirror, d *Diff, from string, w *ledger.Writer) error {
	d.plan.memory.From = from
	if err := w.PutNotes(ctx, d.plan.memory.Notes(m.Notes, string(k.Name), m.Name)...); err != nil {
		return err
	}
	var taken []*ledger.Note // they go only once the mirror's note is stored
	for _, wave := range m.Waves {
		taken = append(taken, confignote.Entities{}.Notes(m.Notes, string(k.Name), wave)...)
	}
	if err := w.PutNotes(ctx, taken...); err != nil || d.Due == 0 {
		return err
	}
	refused, err := k.alter(ctx, m.Destination, d.plan.changes, false)
	for entity, keys := range refused { // the next comparison has them all as gaps
		return fmt.Errorf("the destination refuses configs of %s: %w", k.show(entity), errors.Join(slices.Collect(maps.Values(keys))...))
	}
	return err
}
