package entities

import (
	"cmp"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
)

// A default quota applies to Lockstep too, which writes what all producers write together. So Lockstep first gives its
// user and client ids a quota that outranks the copy. Both are named, because anybody can claim a client id, and
// applications may share the user.

// unlimited is above any rate or percentage, and far enough from an overflow in the brokers' arithmetic.
const unlimited = "1000000000000"

// ranks returns the entities in which brokers look for a quota of one of Lockstep's connections, in their order.
func (q quotas) ranks(id string) []string {
	var out []string
	for _, w := range []whom{
		{user: q.User, clientID: id},
		{user: q.User, clientID: ""},
		{user: q.User},
		{user: "", clientID: id},
		{user: "", clientID: ""},
		{user: ""},
		{clientID: id},
		{clientID: ""},
	} {
		out = append(out, w.String())
	}
	return out
}

// reachesLockstep reports whether an entity's quota may apply to Lockstep's connections to the destination. An empty or missing name
// matches any user or client id.
func (q quotas) reachesLockstep(w whom) bool {
	_, byAddress := w[address]
	switch {
	case byAddress:
		return false // Only quotas for users and client ids count here.
	case w[user] != "" && w[user] != q.User:
		return false // The quota is for another user.
	}
	// The quota is for any client id, or for one of Lockstep's.
	return w[clientID] == "" || slices.Contains(clientid.Own(), w[clientID])
}

// exempt adds the quotas by which Lockstep keeps the limits that it would have without the wanted ones.
func (q quotas) exempt(want, here, ours Values) {
	for _, id := range clientid.Own() {
		ranks := q.ranks(id)
		// by key
		own := map[string]string{}
		exposed := map[string]bool{}
		for _, entity := range ranks {
			for key := range want[entity] {
				exposed[key] = exposed[key] || own[key] == ""
			}
			for key, v := range here[entity] {
				if !ours.Has(entity, key, v) {
					own[key] = cmp.Or(own[key], v)
				}
			}
		}
		for key, needed := range exposed {
			if needed {
				want.Put(ranks[0], key, cmp.Or(own[key], unlimited))
			}
		}
	}
}
