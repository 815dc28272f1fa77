package ledger

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/version"
)

// Instance is the ledger entry with which a running Lockstep process registers itself. The entry says until when the process counts as
// alive (its lease), and how far the process has read the ledger. Only that process writes the entry.
type Instance struct {
	ID      string    `json:"id"`
	Version string    `json:"version,omitempty"` // the version of Lockstep
	Address string    `json:"address,omitempty"` // the address of the instance's admin API
	Started time.Time `json:"started"`
	Lease   time.Time `json:"lease"` // the instance is considered alive until this time
	// Mirrors holds a digest of each setting that must be equal on all instances, by mirror name and configuration key.
	Mirrors map[string]map[string]string `json:"mirrors,omitempty"`
	// ServesUntil is when the instance stops serving mirrored topics unless it renews this entry. The instance enforces this time itself
	// ([View.ServeUntil]).
	ServesUntil time.Time `json:"servesUntil"`
	// Applied holds, for each partition of the ledger topic, the offset up to which the instance has read the ledger. It is empty until the
	// first report.
	//
	// The instance reports an offset only when all client writes that it forwarded before reading that far have got their responses. So if
	// an entry below the offset forbids writes, no write of this instance is still in flight (H10).
	Applied []int64 `json:"applied,omitempty"`

	// supportsMoves is set if the instance reads the ledger entries that clients need to move between clusters. It is stored by appending
	// movesSuffix to Version.
	supportsMoves bool
	// supportsPrepared is set if the instance can accept a failover command in advance, and delay it until the switch has decided to move
	// the clients. It is stored by appending preparedSuffix to Version.
	supportsPrepared bool
	supportsSeats    bool // whether the instance translates group members to their seats
	// promises is set if the instance keeps a [Promise]. It is stored by appending promisesSuffix to Version.
	promises bool
	release  string
}

// unreadableInstance returns a placeholder for an instance whose ledger entry can't be decoded, for example because a newer release wrote
// it. That instance has just written its entry, so it is running. The placeholder acknowledges nothing. So work that needs every running
// instance's acknowledgement, such as a truncation, waits for that instance (H10).
func unreadableInstance(id string, until time.Time) *Instance {
	const unknown = "not known: its record can't be read here"
	return &Instance{ID: id, Version: unknown, Lease: until, ServesUntil: until, supportsMoves: true, release: unknown}
}

// Release returns the [version.Release] of an instance that was read from the ledger.
func (i *Instance) Release() string { return i.release }

// siteEntry is the key in [Instance.Mirrors] under which an instance's site is stored. No mirror's name contains an @. The site has no
// field of its own, so that earlier releases can still read the entry.
const siteEntry = "@site"

// Site returns the cluster next to which the instance runs, or "" if the instance has not stored one. paired reports whether the instance
// belongs to an installation at two sites.
func (i *Instance) Site() (cluster string, paired bool) {
	cluster, paired = i.Mirrors[siteEntry]["cluster"]
	return cluster, paired
}

// SupportsTimedLifts reports whether the instance lets a lift of zero_loss last for the time that an operator has given.
func (i *Instance) SupportsTimedLifts() bool { return i.Mirrors[siteEntry]["lifts"] != "" }

// SupportsBounds reports whether the instance's release stores bounds for zero_loss. A bound is an upper limit for the records that a front
// shows to clients, and is stored in the ledger.
func (i *Instance) SupportsBounds() bool { return i.Mirrors[siteEntry]["bounds"] != "" }

// MirrorNames yields the names of the mirrors that the instance declares.
func (i *Instance) MirrorNames(yield func(string) bool) {
	for name := range i.Mirrors {
		if name != siteEntry && !yield(name) {
			return
		}
	}
}

// WithSite returns a copy of mirrors, a value for [Instance.Mirrors], with an added key that names the instance's site. An instance needs
// that key in an installation at two sites. The site is stored in this map because earlier releases would refuse a new field.
func WithSite(mirrors map[string]map[string]string, cluster string) map[string]map[string]string {
	out := map[string]map[string]string{siteEntry: {"cluster": cluster, "lifts": "last", "bounds": "kept", "seats": "classic consumer"}}
	maps.Copy(out, mirrors)
	return out
}

// Key is the instance's key in the ledger topic.
func (i *Instance) Key() string { return InstanceKey(i.ID) }

// instanceJSON is the JSON form in which an instance's registration is stored in the ledger topic. It adds the format version to
// [Instance].
type instanceJSON struct {
	V int `json:"v"`
	Instance
}

func decodeInstance(k Key, value []byte) (*Instance, error) {
	var j instanceJSON
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	if j.ID != k.ID {
		return nil, fmt.Errorf("the value is about instance %q", j.ID)
	}
	if n := len(j.Applied); n != 0 && n != Partitions {
		return nil, fmt.Errorf("%d acknowledged offsets, want %d", n, Partitions)
	}
	j.Version, j.supportsMoves = strings.CutSuffix(j.Version, movesSuffix)
	j.Version, j.supportsPrepared = strings.CutSuffix(j.Version, preparedSuffix)
	j.Version, j.promises = strings.CutSuffix(j.Version, promisesSuffix)
	j.release = version.Release(j.Version)
	j.supportsSeats = strings.Contains(j.Mirrors[siteEntry]["seats"], "consumer")
	return &j.Instance, nil
}

// Encode returns the entry as JSON, in the oldest format version that can represent it.
func (i *Instance) Encode() ([]byte, error) {
	j := instanceJSON{Instance: *i}
	if i.promises {
		j.Version += promisesSuffix
	}
	if i.supportsPrepared {
		j.Version += preparedSuffix
	}
	if i.supportsMoves {
		j.Version += movesSuffix
	}
	return marshal(KindInstance, i.Key(), &j)
}

// movesSuffix is appended to an instance's stored version if the instance reads the ledger entries about topic ids and producers. Those
// entries are needed to move running clients between clusters. A suffix is used instead of a field, because earlier releases refuse an
// entry with an unknown field.
const movesSuffix = "+moves"

// AllSupportMoves reports whether every instance that may be serving clients reads the ledger notes about topic ids and producers. Until
// all do, writing such a note would make clients see different ids on different connections (W2).
func AllSupportMoves(instances []*Instance, now time.Time) bool {
	return !slices.ContainsFunc(instances, func(i *Instance) bool { return !i.supportsMoves && i.mayServe(now) })
}

// preparedSuffix is appended to an instance's stored version if the instance supports failover commands that a switch stores in advance
// ([Origin.Prepared]). Such an instance delays the command until the switch has decided to move the clients. An instance without the suffix
// would fail over too early, before the fronts make requests wait.
//
// In the stored version, preparedSuffix stands before movesSuffix.
const preparedSuffix = "+prepared"

// AllSupportPrepared reports whether every instance that may be running supports prepared failovers ([Origin.Prepared]). A switch requests
// such a failover in advance, and instances must delay it until the switch has decided to move the clients.
func AllSupportPrepared(instances []*Instance, now time.Time) bool {
	return !slices.ContainsFunc(instances, func(i *Instance) bool { return !i.supportsPrepared && i.mayServe(now) })
}

// promisesSuffix is appended to an instance's stored version if the instance keeps a [Promise]. It stands before preparedSuffix.
const promisesSuffix = "+ends"

// EndsByItself reports whether the other instances will forget this one if it stays silent.
func (i *Instance) EndsByItself() bool { return i.promises }

// AllSupportSeats reports whether every instance that may still be serving clients runs a release that lets consumers take over their
// seats.
func AllSupportSeats(instances []*Instance, now time.Time) bool {
	return !slices.ContainsFunc(instances, func(i *Instance) bool { return !i.supportsSeats && i.mayServe(now) })
}

func (i *Instance) mayServe(now time.Time) bool {
	return now.Before(latest(i.Lease, i.ServesUntil).Add(timing.LateWrite))
}
