package entities

import (
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// A plan and its memory know only the destination's names. So the source's values are renamed first, and with them the note of
// what the opposite mirror has set there.

// withUser returns the same entity for another user.
func withUser(entity, name string) string {
	w := parse(entity)
	w[user] = name
	return w.String()
}

// renamed returns values of the source under the destination's names, and those of the selected users that have none there.
func (q quotas) renamed(all Values) (renamed, unnamed Values) {
	renamed = Values{}
	unnamed = Values{}
	for entity, values := range all {
		w := parse(entity)
		principal, _ := q.names.AtDestination(principals.User + w[user])
		switch name, ok := strings.CutPrefix(principal, principals.User); {
		case w[user] == "":
			renamed[entity] = values
		case ok:
			renamed[withUser(entity, name)] = values
		case slices.Contains(clientid.Own(), w[clientID]), w[user] == q.SourceUser && w[user] != anonymous:
		case !q.names.Excluded(q.Exclude, principals.User+w[user]):
			unnamed[entity] = values
		}
	}
	return renamed, unnamed
}

// rename puts the facts into the destination's names, and reports the users whose quotas stay behind.
func (q quotas) rename(f facts, g gaps) facts {
	var unnamed, orphans Values
	f.Outdated, _ = q.renamed(f.Outdated)
	f.there, unnamed = q.renamed(f.there)
	for entity := range unnamed {
		g.add(reason{
			cause:  "the quotas of %s are not copied, because the users file names no principal for them at the destination",
			remedy: principals.Remedy,
		}, showQuota(entity))
	}

	// The way back counts the originals of copied quotas as Lockstep's. It forgets one whose user has lost its entry, because it would
	// remove it otherwise (I40). Without the entry, only an equal value links a copy to its original.
	f.Copied, orphans = q.renamed(f.Copied)
	copies := map[[3]string]bool{}
	for entity, values := range orphans {
		for key, v := range values {
			copies[[3]string{withUser(entity, ""), key, v}] = true
		}
	}
	set := Values{}
	for entity, values := range f.memory.Set {
		for key, v := range values {
			if !copies[[3]string{withUser(entity, ""), key, v}] || q.selects(entity) {
				set.Put(entity, key, v)
			}
		}
	}
	f.memory.Set = set

	// Quotas that a changed table gives to other names are no loss of the source.
	arrived, holds := 0, f.holds
	for entity := range f.there {
		if len(f.here[entity]) == 0 && parse(entity)[user] != "" && q.selects(entity) {
			arrived++
		}
	}
	f.holds = func(gone, all int) bool { return holds(max(gone-arrived, 0), all) }
	return f
}
