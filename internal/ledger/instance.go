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

// Instance is the ledger entry of one running Lockstep process, which is its only writer.
type Instance struct {
	ID      string    `json:"id"`
	Version string    `json:"version,omitempty"` // of the program
	Address string    `json:"address,omitempty"` // where its admin API listens
	Started time.Time `json:"started"`
	Lease   time.Time `json:"lease"` // it counts as live until then
	// Mirrors holds a digest of each setting that must be equal on all instances, by mirror name and configuration key.
	Mirrors map[string]map[string]string `json:"mirrors,omitempty"`
	// ServesUntil is when the instance stops serving mirror topics unless it renews this entry. Its own view enforces
	// that ([View.ServeUntil]).
	ServesUntil time.Time `json:"servesUntil"`
	// Applied holds, for each ledger partition, the offset up to which the instance has applied the ledger. All client
	// writes that it forwarded before then have been answered (H10). It is empty until the first acknowledgement.
	Applied []int64 `json:"applied,omitempty"`

	moves    bool // see servesMoves
	prepares bool // see servesPrepared
	seats    bool // see AllServeSeats
	release  string
}

// unreadable returns a placeholder for an instance whose entry can't be read, such as a newer program's. That instance
// has just renewed its entry, so owners wait for it as for any other (H10).
func unreadable(id string, until time.Time) *Instance {
	const unknown = "not known: its record can't be read here"
	return &Instance{ID: id, Version: unknown, Lease: until, ServesUntil: until, moves: true, release: unknown}
}

// Release returns the [version.Release] of an instance that was read from the ledger.
func (i *Instance) Release() string { return i.release }

// siteEntry stands among the mirrors, whose names have no @. It is no field, so that earlier releases can read the entry.
const siteEntry = "@site"

// Site returns the cluster next to which the instance runs, or "" if it has not said so. paired reports whether it
// belongs to an installation at two sites.
func (i *Instance) Site() (cluster string, paired bool) {
	cluster, paired = i.Mirrors[siteEntry]["cluster"]
	return cluster, paired
}

// KeepsLifts reports whether the instance lets a lift of zero_loss last for the time that an operator has given.
func (i *Instance) KeepsLifts() bool { return i.Mirrors[siteEntry]["lifts"] != "" }

// KeepsBounds reports whether the instance obeys a note of zero_loss on how much it shows.
func (i *Instance) KeepsBounds() bool { return i.Mirrors[siteEntry]["bounds"] != "" }

// MirrorNames yields the names of the mirrors that the instance declares.
func (i *Instance) MirrorNames(yield func(string) bool) {
	for name := range i.Mirrors {
		if name != siteEntry && !yield(name) {
			return
		}
	}
}

// AtSite returns [Instance.Mirrors] for an instance of an installation at two sites.
func AtSite(mirrors map[string]map[string]string, cluster string) map[string]map[string]string {
	out := map[string]map[string]string{siteEntry: {"cluster": cluster, "lifts": "last", "bounds": "kept", "seats": "classic consumer"}}
	maps.Copy(out, mirrors)
	return out
}

// Key is the instance's key in the ledger topic.
func (i *Instance) Key() string { return InstanceKey(i.ID) }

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
	j.Version, j.moves = strings.CutSuffix(j.Version, servesMoves)
	j.Version, j.prepares = strings.CutSuffix(j.Version, servesPrepared)
	j.release = version.Release(j.Version)
	j.seats = strings.Contains(j.Mirrors[siteEntry]["seats"], "consumer")
	return &j.Instance, nil
}

// Encode writes a value in the oldest format that holds it.
func (i *Instance) Encode() ([]byte, error) {
	j := instanceJSON{Instance: *i}
	if i.prepares {
		j.Version += servesPrepared
	}
	if i.moves {
		j.Version += servesMoves
	}
	return marshal(KindInstance, i.Key(), &j)
}

// servesMoves ends the version of an instance that reads the notes about topic ids
// and producers. It is not a field, because earlier programs refuse a record with
// a field that they don't know.
const servesMoves = "+moves"

// AllServeMoves reports whether every instance that may be serving clients reads
// the notes about topic ids and producers. Before that, such a note would make ids
// differ from one connection to the next (W2).
func AllServeMoves(instances []*Instance, now time.Time) bool {
	return !slices.ContainsFunc(instances, func(i *Instance) bool { return !i.moves && i.mayServe(now) })
}

// servesPrepared stands before servesMoves in the version of an instance that holds a prepared stop back. Any other would
// obey it before the fence.
const servesPrepared = "+prepared"

// AllServePrepared reports whether every instance that may be running does so.
func AllServePrepared(instances []*Instance, now time.Time) bool {
	return !slices.ContainsFunc(instances, func(i *Instance) bool { return !i.prepares && i.mayServe(now) })
}

// AllServeSeats reports whether every instance that may still serve translates members to their seats.
func AllServeSeats(instances []*Instance, now time.Time) bool {
	return !slices.ContainsFunc(instances, func(i *Instance) bool { return !i.seats && i.mayServe(now) })
}

func (i *Instance) mayServe(now time.Time) bool {
	return now.Before(latest(i.Lease, i.ServesUntil).Add(timing.LateWrite))
}
