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

// A lost cluster can't report which producers held its transactional ids. So the fronts store that in the other cluster's ledger beforehand
// (W32).

var (
	// producerInitNote holds a successful InitProducerId for a transactional id on the other cluster.
	producerInitNote = ledger.Declare[ProducerInit]("txn-taking.*", ledger.PerMirror, "14f2fcff")
	// latestSnapshotNote holds the snapshot of transactional ids from the latest switch to either cluster.
	latestSnapshotNote = ledger.Declare[latestSnapshot]("txn-latest", ledger.PerMirror, "14f2fcff")
)

// ProducerInit is the ledger note about one successful InitProducerId request for a transactional id. A front stores it on the cluster that
// is not in use, so that a fenced producer stays fenced after a failover. If it has neither Started nor Adoption, a running producer has
// raised its own epoch.
type ProducerInit struct {
	ID string    `json:"id"`
	At time.Time `json:"at"`
	// SwitchedAt is the [Snapshot.At] of the switch that moved the clients to the cluster which served the request. It is zero if no switch
	// did.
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

// note returns t as a ledger note. The note of each newly started producer gets its own key. The reason is that two instances may each
// store such a note, and the older note may be written last.
func (t *ProducerInit) note(mirror string) *ledger.Note {
	hash := sha256.Sum256([]byte(t.ID))
	part := fmt.Sprintf("%x.%s", hash[:16], t.kind())
	if s := t.Started; s != nil {
		part += fmt.Sprintf(".%d.%d", s.ID, s.Epoch)
	}
	return producerInitNote.With(part).New(mirror, *t)
}

// compare orders two InitProducerId calls for one transactional id by age. It prefers the coordinator's epochs to the instances' clocks.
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

// maxInitIDs limits the number of transactional ids whose InitProducerId calls are stored. A Snapshot has no room for more ids.
const maxInitIDs = 3000

// obsoleteInits returns the notes to delete: those that later notes have replaced, and all notes of the transactional ids beyond
// maxInitIDs. The ids of Flink sinks are dropped first, because a sink may use a new id for each transaction.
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

// latestSnapshot is the ledger note that keeps a copy of the latest switch's [Snapshot] of transactional ids. A failover uses the copy when
// it can't read the lost cluster's ledger. If the latest switch moved the clients to this cluster, the note holds only the snapshot's time.
type latestSnapshot struct {
	Snapshot Snapshot `json:"stay"`
}

// LatestSnapshot returns the snapshot of transactional ids from the latest switch to the other cluster, without contacting that cluster.
// seen is the snapshot that was last read from the other cluster's ledger, or nil. If the latest known switch moved the clients to this
// cluster instead, the result has no ids.
func (b Store) LatestSnapshot(seen *Snapshot) *Snapshot {
	if l, _ := latestSnapshotNote.Get(b.View, b.Mirror); l != nil && (seen == nil || seen.At.Before(l.Snapshot.At)) {
		// An unreadable note is ignored, because it would only add information.
		return &l.Snapshot
	}
	return seen
}

// ApplyInits updates l with the InitProducerId calls that the fronts stored for a transactional id on a cluster that is now lost. since is
// the time of the switch that l describes.
func (l *OldClusterState) ApplyInits(all ProducerInits, since time.Time) {
	for _, t := range all {
		if t.SwitchedAt.After(since) { // The call was made after a later switch, so the content of l is outdated.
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
