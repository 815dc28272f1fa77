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

// A lost cluster can't say who held its transactional ids. So the fronts tell the other cluster's ledger beforehand (W32).

var (
	// takingNote holds that a transactional id was taken on the other cluster.
	takingNote = ledger.Declare[Taking]("txn-taking.*", ledger.PerMirror, "14f2fcff")
	// latestNote holds the newest stay that clients have begun on either cluster.
	latestNote = ledger.Declare[latest]("txn-latest", ledger.PerMirror, "14f2fcff")
)

// Taking describes an InitProducerId that has succeeded. If it has neither Started nor Adoption, a producer has raised its own epoch.
type Taking struct {
	ID            string    `json:"id"`
	At            time.Time `json:"at"`
	Stay          time.Time `json:"stay,omitzero"` // the At of the stay, if a switch has begun it
	TimeoutMillis int32     `json:"timeoutMs"`
	// Started is what a new producer was told. It has fenced all before it.
	Started  *Identity `json:"started,omitempty"`
	Adoption *Adoption `json:"adoption,omitempty"`
}

// kind names the takings of one id that replace each other.
func (t *Taking) kind() string {
	switch {
	case t.Started != nil:
		return "start"
	case t.Adoption != nil:
		return "adoption"
	}
	return "raise"
}

// note gives each start its own key. Two instances may note one each, and the earlier one may land last.
func (t *Taking) note(mirror string) *ledger.Note {
	hash := sha256.Sum256([]byte(t.ID))
	part := fmt.Sprintf("%x.%s", hash[:16], t.kind())
	if s := t.Started; s != nil {
		part += fmt.Sprintf(".%d.%d", s.ID, s.Epoch)
	}
	return takingNote.With(part).New(mirror, *t)
}

// compare orders two takings of one id. It trusts the coordinator's epochs more than the instances' clocks.
func (t *Taking) compare(o *Taking) int {
	byEpoch := 0
	if t.Started != nil && o.Started != nil && t.Started.Real().ID == o.Started.Real().ID {
		byEpoch = cmp.Compare(t.Started.Epoch, o.Started.Epoch)
	}
	return cmp.Or(t.Stay.Compare(o.Stay), byEpoch, t.At.Compare(o.At))
}

// Takings are those of one transactional id, oldest first.
type Takings []*Taking

// Takings returns what the fronts have noted, by transactional id. It leaves out a note that can't be read. That producer then
// fares as one that has never passed a front.
func (b Book) Takings() map[string]Takings {
	all := map[string]Takings{}
	prefix := takingNote.With("").Name()
	for n := range b.View.EachNote {
		if n.ID != b.Mirror || !strings.HasPrefix(n.Subject, prefix) {
			continue
		}
		if t, err := takingNote.Read(n); err == nil {
			all[t.ID] = append(all[t.ID], t)
		}
	}
	for _, some := range all {
		slices.SortFunc(some, (*Taking).compare)
	}
	return all
}

// idExpiry is the brokers' default transactional.id.expiration.ms.
const idExpiry = 7 * 24 * time.Hour

// Recent reports whether the id was taken so lately that a coordinator with its defaults would still know it.
func (all Takings) Recent(now time.Time) bool {
	return slices.ContainsFunc(all, func(t *Taking) bool { return now.Sub(t.At) < idExpiry })
}

// mostTaken bounds the ids that have takings. A stay has no room for more.
const mostTaken = 3000

// needless returns the takings that later ones have replaced, and those of the ids that are too many. A sink may take an id for
// each transaction, so its ids go first.
func needless(all map[string]Takings) (gone Takings) {
	var newest Takings
	for _, some := range all {
		newest = append(newest, some[len(some)-1])
	}
	rank := func(t *Taking) int {
		if _, sink := producers.SinkOf(t.ID); sink {
			return 1
		}
		return 0
	}
	slices.SortFunc(newest, func(a, b *Taking) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), b.At.Compare(a.At)) })
	for n, last := range newest {
		some := all[last.ID]
		for i, t := range some {
			if n >= mostTaken || slices.ContainsFunc(some[i+1:], func(later *Taking) bool { return later.kind() == t.kind() }) {
				gone = append(gone, t)
			}
		}
	}
	return gone
}

// latest has the whole stay if that is on the other cluster, and otherwise only its time.
type latest struct {
	Stay Stay `json:"stay"`
}

// Latest returns the newest stay on the other cluster, as far as it is known without that cluster. seen is the one that was last
// read from its ledger, or nil. If the clients have been here since the newest one that is known, the result has no ids.
func (b Book) Latest(seen *Stay) *Stay {
	if l, _ := latestNote.Get(b.View, b.Mirror); l != nil && (seen == nil || seen.At.Before(l.Stay.At)) { // it only adds knowledge
		return &l.Stay
	}
	return seen
}

// Recollect adds what the fronts have noted about an id on a cluster that is lost. since is when the stay began that l describes.
func (l *Leaving) Recollect(all Takings, since time.Time) {
	for _, t := range all {
		if t.Stay.After(since) { // l is about an earlier stay
			*l = Leaving{Lost: true}
			since = t.Stay
		}
	}
	for _, t := range all {
		if t.Stay.Before(since) {
			l.earlierTimeout = t.TimeoutMillis
			continue
		}
		l.timeout = t.TimeoutMillis
		l.started = cmp.Or(t.Started, l.started)
		l.Adoption = cmp.Or(l.Adoption, t.Adoption)
	}
}
