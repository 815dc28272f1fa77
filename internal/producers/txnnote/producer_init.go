package txnnote

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// A failover must know which producer last used each transactional id, but the lost cluster can no longer report that. So while the clients
// use one cluster, the fronts store this information in the ledger of the cluster that is not in use (W32).

var (
	// producerInitNote holds a successful InitProducerId for a transactional id on the other cluster. The request was served by the cluster
	// that the clients use, and this entry is in the ledger of the cluster that they don't use.
	producerInitNote = ledger.Declare[ProducerInit]("txn-taking.*", ledger.PerMirror, "14f2fcff")
	// latestSnapshotNote holds the snapshot of transactional ids from the latest switch to either cluster. The snapshot says which producer
	// had each id at that switch. A failover uses this entry if it can't read the lost cluster's ledger.
	latestSnapshotNote = ledger.Declare[latestSnapshot]("txn-latest", ledger.PerMirror, "14f2fcff")
)

// ProducerInit is the ledger entry about one successful InitProducerId request for a transactional id. A front stores it on the cluster
// that is not in use, so that a fenced producer stays fenced after a failover. There are three kinds of request:
//   - A new producer has started. Started is set.
//   - Lockstep has obtained a new producer id for a producer that moved in a switch. Adoption is set.
//   - A running producer has raised its own epoch. Neither field is set.
type ProducerInit struct {
	ID string    `json:"id"`
	At time.Time `json:"at"`
	// SwitchedAt is the time of the last switch before the request ([Snapshot.At]). That switch moved the clients to the cluster that
	// served the request. SwitchedAt is zero if there was no such switch.
	SwitchedAt    time.Time `json:"stay,omitzero"`
	TimeoutMillis int32     `json:"timeoutMs"`
	// Started is the identity that a newly started producer received. That producer has fenced all earlier producers with the transactional
	// id.
	Started  *Identity `json:"started,omitempty"`
	Adoption *Adoption `json:"adoption,omitempty"`
}

// kind classifies the InitProducerId. For one transactional id, a later note replaces an earlier note of the same kind.
func (t *ProducerInit) kind() string {
	switch {
	case t.Started != nil:
		return "start"
	case t.Adoption != nil:
		return "adoption"
	}
	return "raise"
}

// note returns t as a ledger entry. The key normally consists of the transactional id and the kind of request. For a newly started
// producer, the key also contains the producer id and epoch. Otherwise, if two instances each stored the start of a producer, the older
// start could be written last and overwrite the newer one.
func (t *ProducerInit) note(mirror string) *ledger.Note {
	hash := sha256.Sum256([]byte(t.ID))
	part := fmt.Sprintf("%x.%s", hash[:16], t.kind())
	if s := t.Started; s != nil {
		part += fmt.Sprintf(".%d.%d", s.ID, s.Epoch)
	}
	return producerInitNote.With(part).New(mirror, *t)
}

// compare orders two InitProducerId calls for one transactional id, the older call first. Calls that follow different switches are ordered
// by the times of those switches. Two producer starts with the same producer id are ordered by their epochs. Only the remaining cases
// depend on the clocks of the instances that saw the calls.
func (t *ProducerInit) compare(o *ProducerInit) int {
	byEpoch := 0
	if t.Started != nil && o.Started != nil && t.Started.WithoutAlias().ID == o.Started.WithoutAlias().ID {
		byEpoch = cmp.Compare(t.Started.Epoch, o.Started.Epoch)
	}
	return cmp.Or(t.SwitchedAt.Compare(o.SwitchedAt), byEpoch, t.At.Compare(o.At))
}

// ProducerInits lists the successful InitProducerId requests that fronts have stored in the ledger for one transactional id, oldest first.
// After a failover, the list shows which producer last held the id on the lost cluster.
type ProducerInits []*ProducerInit

// ProducerInits returns the InitProducerId calls that the fronts have stored, by transactional id. An unreadable note is skipped, so its
// producer is treated as if it had never connected through a front.
func (b Store) ProducerInits() map[string]ProducerInits {
	all := map[string]ProducerInits{}
	prefix := producerInitNote.With("").Name()
	for n := range b.View.EachNote {
		if n.ID != b.Mirror || !strings.HasPrefix(n.Subject, prefix) {
			continue
		}
		if t, err := producerInitNote.Read(n); err == nil {
			all[t.ID] = append(all[t.ID], t)
		}
	}
	for _, some := range all {
		slices.SortFunc(some, (*ProducerInit).compare)
	}
	return all
}

// idExpiry is the brokers' default transactional.id.expiration.ms.
const idExpiry = 7 * 24 * time.Hour

// Recent reports whether any of the calls is so recent that a coordinator with default settings would still know the transactional id.
func (all ProducerInits) Recent(now time.Time) bool {
	return slices.ContainsFunc(all, func(t *ProducerInit) bool { return now.Sub(t.At) < idExpiry })
}

// maxInitIDs limits the number of transactional ids whose InitProducerId calls are stored in the ledger. A failover puts these ids into a
// single ledger entry ([Snapshot]), which has no room for more.
const maxInitIDs = 3000

// obsoleteInits returns the stored InitProducerId calls that can be deleted from the ledger. A call is obsolete if there is a later call of
// the same kind for its transactional id.
//
// If there are more than maxInitIDs transactional ids, the surplus ids lose all their calls. The ids of Flink sinks go first, because a
// sink may use a new id for each transaction. Apart from that, the least recently initialised ids go first.
func obsoleteInits(all map[string]ProducerInits) (gone ProducerInits) {
	var newest ProducerInits
	for _, some := range all {
		newest = append(newest, some[len(some)-1])
	}
	rank := func(t *ProducerInit) int {
		if _, sink := producers.ParseFlinkID(t.ID); sink {
			return 1
		}
		return 0
	}
	slices.SortFunc(newest, func(a, b *ProducerInit) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), b.At.Compare(a.At)) })
	for n, last := range newest {
		some := all[last.ID]
		for i, t := range some {
			if n >= maxInitIDs || slices.ContainsFunc(some[i+1:], func(later *ProducerInit) bool { return later.kind() == t.kind() }) {
				gone = append(gone, t)
			}
		}
	}
	return gone
}

// latestSnapshot is a ledger entry that repeats what the other cluster's ledger says about the latest switch: which producer had each
// transactional id ([Snapshot]). A failover uses this entry if the other cluster is lost.
//
// If the latest switch moved the clients to this cluster, the entry holds only the time of that switch. The time shows that any earlier
// snapshot of the other cluster is outdated.
type latestSnapshot struct {
	Snapshot Snapshot `json:"stay"`
}

// LatestSnapshot returns the state of the transactional ids at the latest switch, for a failover that can't contact the other cluster. It
// returns the newer of two snapshots: the one in this cluster's ledger, and seen. The parameter seen is the snapshot that was last read
// from the other cluster's ledger, or nil.
//
// The result lists ids only if that switch moved the clients to the other cluster.
func (b Store) LatestSnapshot(seen *Snapshot) *Snapshot {
	if l, _ := latestSnapshotNote.Get(b.View, b.Mirror); l != nil && (seen == nil || seen.At.Before(l.Snapshot.At)) {
		// This ledger's snapshot is the newer one. If it were unreadable, l would be nil, and the caller would make do with seen.
		return &l.Snapshot
	}
	return seen
}

// ApplyInits updates l with the InitProducerId calls that a lost cluster had served for a transactional id. The fronts have stored these
// calls in the surviving cluster's ledger. The parameter since is the time of the switch that l describes.
func (l *OldClusterState) ApplyInits(all ProducerInits, since time.Time) {
	for _, t := range all {
		if t.SwitchedAt.After(since) {
			// This call follows a newer switch than the one that l describes, so the content of l is outdated.
			*l = OldClusterState{Lost: true}
			since = t.SwitchedAt
		}
	}
	for _, t := range all {
		if t.SwitchedAt.Before(since) {
			l.earlierTimeout = t.TimeoutMillis
			continue
		}
		l.timeout = t.TimeoutMillis
		l.started = cmp.Or(t.Started, l.started)
		l.Adoption = cmp.Or(l.Adoption, t.Adoption)
	}
}
