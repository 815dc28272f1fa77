package entities

import (
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// A plan, and the values that it stores in the ledger, use only the destination's user names. So the user names in the source's quotas are
// translated first. The same is done for the quotas that the mirror in the opposite direction has set on the source.

// withUser returns the quota entity with its user replaced by name.
func withUser(entity, name string) string {
	w := parseEntity(entity)
	w[user] = name
	return w.String()
}

// toDestinationNames translates the user names in the source's quotas to the destination's. unmapped holds the quotas of the selected users
// that have no name at the destination.
func (q quotaAPI) toDestinationNames(all Values) (renamed, unmapped Values) {
	renamed = Values{}
	unmapped = Values{}
	for entity, values := range all {
		w := parseEntity(entity)
		principal, _ := q.names.AtDestination(principals.User + w[user])
		switch name, ok := strings.CutPrefix(principal, principals.User); {
		case w[user] == "":
			renamed[entity] = values
		case ok:
			renamed[withUser(entity, name)] = values
		case slices.Contains(clientid.Own(), w[clientID]), w[user] == q.SourceUser && w[user] != anonymous:
		case !q.names.Excluded(q.Exclude, principals.User+w[user]):
			unmapped[entity] = values
		}
	}
	return renamed, unmapped
}

// rename translates the user names in f to the destination's. If a user has no name at the destination, the user's quotas can't be copied,
// and rename reports that in g.
func (q quotaAPI) rename(f planInput, g gapSet) planInput {
	var unmapped, orphans Values
	f.Outdated, _ = q.toDestinationNames(f.Outdated)
	f.src, unmapped = q.toDestinationNames(f.src)
	for entity := range unmapped {
		g.add(gapReason{
			cause:  "the quotas of %s are not copied, because the users file names no principal for them at the destination",
			remedy: principals.Remedy,
		}, showQuota(entity))
	}

	// This mirror's destination may hold the originals of quotas that the opposite mirror once copied. This mirror treats those originals
	// as set by Lockstep. If a user has been removed from the users file, the mirror must forget that user's originals, or it would delete
	// them (I40). Without an entry in the users file, a copy can be matched to its original only by an equal value.
	f.Copied, orphans = q.toDestinationNames(f.Copied)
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

	// If a change of the users file moves quotas to other user names, those quotas don't count as lost on the source.
	arrived, keepsLost := 0, f.keepsLost
	for entity := range f.src {
		if len(f.dst[entity]) == 0 && parseEntity(entity)[user] != "" && q.selects(entity) {
			arrived++
		}
	}
	f.keepsLost = func(gone, all int) bool { return keepsLost(max(gone-arrived, 0), all) }
	return f
}
