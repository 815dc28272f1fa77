package entities

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Values are configs by entity and key.
type Values = confignote.Values

// facts are all that decides a plan.
type facts struct {
	there, here Values          // of the source and the destination
	unknown     map[string]bool // the entities of which a cluster has not told the values
	moved       map[string]bool // see [Mirror]
	memory      confignote.Entities
	Back
	// holds reports whether entities keep their copies although the source has lost them.
	holds func(gone, all int) bool
}

// Back is what the source's own Lockstep has copied from this destination.
type Back struct {
	Copied   Values
	Outdated Values // earlier copies, which stand until their change arrives
	Runs     bool   // it still does, because other topics are mirrored that way
}

// plan is what a sync is to do.
type plan struct {
	changes map[string]topicrules.Plan
	memory  confignote.Entities // must be stored before any change
	kept    []string            // the entities that the source has lost, sorted
	inStep  int                 // counts the source's values that the destination has
	gaps    gaps
}

// plan compares the clusters. It drops only values that Lockstep has set, and that nobody has changed since (I40).
func (k *Kind) plan(f facts) *plan {
	p := &plan{changes: map[string]topicrules.Plan{}, memory: confignote.Entities{Set: Values{}, Was: Values{}}, gaps: gaps{}}
	if k.rename != nil {
		f = k.rename(f, p.gaps)
	}
	ours := k.ours(f)
	want := k.wanted(f, ours, p)
	p.kept = k.gone(f, ours)
	for _, entity := range p.kept {
		want[entity] = maps.Clone(ours[entity])
	}
	if k.adapt != nil {
		k.adapt(want, f.here, ours)
	}
	for _, entity := range entitiesOf(want, ours) {
		if !k.modest && !k.selects(entity) { // it belongs to its users now, like a topic that is no longer mirrored
			continue
		}
		if f.moved[entity] {
			want[entity] = ours[entity]
		}
		c := topicrules.PlanChanges(topicrules.Join(f.here[entity], nil), want[entity], ours[entity])
		if len(c.Alter)+len(c.Drop) > 0 {
			p.changes[entity] = c
		}
		if len(c.Set) > 0 {
			p.memory.Set[entity] = c.Set
		}
		for key := range c.Alter {
			if was, ok := ours[entity][key]; ok {
				p.memory.Was.Put(entity, key, was)
			}
		}
	}
	for entity := range f.unknown {
		if set := f.memory.Set[entity]; set != nil {
			was := f.memory.Was[entity]
			p.memory.Set[entity] = set
			p.memory.Was[entity] = was
		}
	}
	return p
}

// ours returns the destination's values that count as Lockstep's, and that it may therefore change or remove. After the clients have moved,
// those include the originals of what was once copied from here, so that changes and removals come back too.
func (k *Kind) ours(f facts) Values {
	ours := Values{}
	for entity, values := range f.here {
		for key, v := range values {
			returned := k.returned(&f, entity, key, v)
			switch {
			case f.unknown[entity]:
				// A cluster has not told the entity's values, so none of them may be changed.
			case returned:
				ours.Put(entity, key, v) // The value was copied to the source, where clients may change it now.
			case f.memory.Set.Has(entity, key, v), f.memory.Was.Has(entity, key, v):
				// The ledger remembers that Lockstep has set the value, last (Set) or before a change that may not have arrived (Was). So
				// nobody else has changed it since (I40).
				ours.Put(entity, key, v)
			}
		}
	}
	return ours
}

// returned reports whether a value of the destination is the original of a copy on the source, and now follows that copy.
func (k *Kind) returned(f *facts, entity, key, v string) bool {
	switch {
	case f.Runs:
		return false // The source's Lockstep still copies from here, so changes go from the original to the copy.
	case !f.Copied.Has(entity, key, v):
		return false // The source's Lockstep has not copied this value.
	}
	// It follows only if this mirror would copy such a value.
	return k.selects(entity) && k.leaves(entity, key) == nil
}

// wanted returns the source's values that the destination is to get from Lockstep.
func (k *Kind) wanted(f facts, ours Values, p *plan) Values {
	want := Values{}
	for entity, values := range f.there {
		if f.unknown[entity] || f.moved[entity] || !k.selects(entity) {
			continue
		}
		for key, v := range values {
			same := f.here.Has(entity, key, v)
			if same {
				p.inStep++
			}
			_, set := f.here[entity][key]
			mine, isOurs := ours[entity][key]
			why := k.leaves(entity, key)
			// Somebody else has set the key on the destination. A modest kind, which quotas are, never overwrites such a value. why is nil
			// unless the value is left out for another reason.
			ownValueWins := k.modest && set && !isOurs
			if why == nil && ownValueWins {
				why = &reason{
					cause:  "the destination keeps its own value in place of %s",
					remedy: "delete that value there if the source's is to apply",
				}
			}
			switch {
			case f.Runs && (f.Copied.Has(entity, key, v) || f.Outdated.Has(entity, key, v)): // a copy must not undo a change of its original
				if isOurs {
					want.Put(entity, key, mine)
				}
			case why == nil:
				want.Put(entity, key, v)
			case !same:
				p.gaps.add(*why, k.value(entity, key, v))
			}
		}
	}
	return want
}

// gone returns the entities that have lost all their values on the source, if their copies are to stay.
func (k *Kind) gone(f facts, ours Values) (gone []string) {
	all := 0
	for entity := range ours {
		if f.moved[entity] || !k.selects(entity) {
			continue
		}
		all++
		if len(f.there[entity]) == 0 {
			gone = append(gone, entity)
		}
	}
	slices.Sort(gone)
	if !f.holds(len(gone), all) {
		return nil
	}
	return gone
}

// without takes a change out of the plan, because the destination would refuse it.
func (p *plan) without(entity, key string) {
	c := p.changes[entity]
	if _, alters := c.Alter[key]; alters {
		if was, ok := p.memory.Was[entity][key]; ok {
			p.memory.Set[entity][key] = was
			delete(p.memory.Was[entity], key)
		} else {
			delete(p.memory.Set[entity], key)
			if len(p.memory.Set[entity]) == 0 {
				delete(p.memory.Set, entity)
			}
		}
	}
	c = c.Without(key)
	if len(c.Alter)+len(c.Drop) > 0 {
		p.changes[entity] = c
	} else {
		delete(p.changes, entity)
	}
}

// entitiesOf returns each entity once, sorted.
func entitiesOf(all ...Values) (entities []string) {
	for _, v := range all {
		entities = slices.AppendSeq(entities, maps.Keys(v))
	}
	slices.Sort(entities)
	return slices.Compact(entities)
}
