package confignote

import (
	"fmt"
	"hash/fnv"
	"maps"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// entitiesNote holds a share of the group configs or quotas that Lockstep has set.
var entitiesNote = ledger.Declare[Entities]("entity-configs", ledger.PerMirror, "38b10d06")

// entityShards keeps a change of one value from rewriting thousands, and each note below the ledger's limit.
const entityShards = 32

// Values are configs by entity and key. An entity is a group, or whom a quota is for.
type Values map[string]map[string]string

// Put sets one value.
func (v Values) Put(entity, key, value string) {
	if v[entity] == nil {
		v[entity] = map[string]string{}
	}
	v[entity][key] = value
}

// Has reports whether an entity has a certain value.
func (v Values) Has(entity, key, value string) bool {
	have, ok := v[entity][key]
	return ok && have == value
}

// Entities are the values of one kind that a mirror has set on its destination, or is about to.
type Entities struct {
	From string `json:"from,omitempty"` // the id of the source
	Set  Values `json:"set,omitempty"`
	Was  Values `json:"was,omitempty"` // Lockstep's earlier values, which stay if a change doesn't arrive
}

// The kind comes first, so that no id begins like the key of a topic that has the mirror's name.
func entitiesID(kind, mirror string, shard int) string {
	return fmt.Sprintf("%s:%s:%d", kind, mirror, shard)
}

// ReadEntities returns what a mirror has set. The caller must not change an entity's values.
func ReadEntities(v ledger.Notes, kind, mirror string) (Entities, error) {
	all := Entities{Set: Values{}, Was: Values{}}
	for n := range entityShards {
		e, err := entitiesNote.Shared(v, entitiesID(kind, mirror, n))
		if err != nil {
			return all, err
		}
		if e != nil {
			maps.Copy(all.Set, e.Set)
			maps.Copy(all.Was, e.Was)
		}
	}
	return all, nil
}

// CopiedFrom returns the values that the mirrors of a ledger have copied from a cluster. Those in a note that can't be
// read are left out, so they count as the users' own.
func CopiedFrom(v *ledger.View, kind, cluster string) Entities {
	all := Entities{From: cluster, Set: Values{}, Was: Values{}}
	for _, n := range entitiesNote.All(v) {
		if e, _ := entitiesNote.Shared(v, n.ID); e != nil && e.From == cluster && strings.HasPrefix(n.ID, kind+":") {
			maps.Copy(all.Set, e.Set)
			maps.Copy(all.Was, e.Was)
		}
	}
	return all
}

// Notes returns the entries by which a ledger comes to hold e. There are none if it does already.
func (e Entities) Notes(v ledger.Notes, kind, mirror string) (notes []*ledger.Note) {
	var shards [entityShards]Entities
	for entity, values := range e.Set {
		h := fnv.New32a()
		_, _ = h.Write([]byte(entity)) // it never fails
		s := &shards[h.Sum32()%entityShards]
		if s.Set == nil {
			*s = Entities{From: e.From, Set: Values{}, Was: Values{}}
		}
		s.Set[entity] = values
		if len(e.Was[entity]) > 0 {
			s.Was[entity] = e.Was[entity]
		}
	}
	for n, s := range shards {
		id := entitiesID(kind, mirror, n)
		switch old, _ := entitiesNote.Shared(v, id); { // ReadEntities has failed for one that can't be read
		case old == nil && s.Set == nil:
			// No entity falls into this shard, and the ledger has no entry for it that would have to be removed.
		case old != nil && old.equal(&s):
			// The ledger's entry for this shard is up to date, so a write is spared.
		case s.Set == nil:
			notes = append(notes, entitiesNote.Tombstone(id))
		default:
			notes = append(notes, entitiesNote.New(id, s))
		}
	}
	return notes
}

// equal reports whether two notes say the same.
func (e *Entities) equal(other *Entities) bool {
	return e.From == other.From && e.Set.equal(other.Set) && e.Was.equal(other.Was)
}

func (v Values) equal(other Values) bool { return maps.EqualFunc(v, other, maps.Equal) }
