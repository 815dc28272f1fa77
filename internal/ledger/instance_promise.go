package ledger

import (
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// This file has what an instance does so that others may forget it. instance_forget.go has the others' part (W48).

// termNote holds that one process of an instance is registered, and has not been forgotten. The subject ends in a random token, so a
// delayed removal of an earlier term can't remove this one. The id is the key of the instance's entry, which puts both into the same
// partition of the ledger topic.
var termNote = Declare[term]("term.*", PerInstance, "f949633f").Loose()

type term struct {
	Front bool `json:"front,omitempty"` // whether the process serves a front
}

// termsOf returns an instance's terms. It normally has one.
func (v *View) termsOf(instance string) []*Note {
	return slices.DeleteFunc(termNote.All(v), func(n *Note) bool { return n.ID != InstanceKey(instance) })
}

// instanceOfTerm returns the id of the instance that a term belongs to.
func instanceOfTerm(n *Note) string { return n.ID[min(len(n.ID), len(InstanceKey(""))):] }

// FrontsInTerm returns the instances with a front that have not been forgotten. A planned switch must wait for them even if their other
// entries are missing, because the removal of a forgotten process's entries may land after the next process has written its own.
func (v *View) FrontsInTerm() (ids []string) {
	for _, n := range termNote.All(v) {
		if t, err := termNote.Read(n); err != nil || t.Front {
			ids = append(ids, instanceOfTerm(n))
		}
	}
	return ids
}

// ErrForgotten means that the other instances may have forgotten this one. They may then have acted without it, so it must start over.
var ErrForgotten = errors.New("this instance was silent for so long that the others may have forgotten it")

// Promise is an instance's promise to serve no client from [timing.ServeUnheard] after its last renewal in any ledger. An instance's
// [Registrar]s share one Promise, and its fronts ask [Promise.MayServe]. A Promise is safe for concurrent use.
type Promise struct {
	front bool
	until atomic.Pointer[time.Time] // nil until the promise is first written to a ledger

	mu        sync.Mutex // serialises changes of until
	forgotten bool
}

// NewPromise returns the promise of an instance. front says whether the instance serves a front.
func NewPromise(front bool) *Promise { return &Promise{front: front} }

// MayServe reports whether the instance is certain that nobody has forgotten it. It takes no lock. A nil Promise has promised nothing, and
// may always serve.
func (p *Promise) MayServe() bool {
	if p == nil {
		return true
	}
	until := p.until.Load()
	if until == nil {
		return true
	}
	// The monotonic clock stands still while the machine sleeps, and the wall clock can be set back. So both must agree.
	now := time.Now()
	return now.Before(*until) && now.UnixNano() < until.UnixNano()
}

// begin makes the promise binding. It must be called before each write that announces the promise, because even a failed write may land.
func (p *Promise) begin(now time.Time) {
	p.until.CompareAndSwap(nil, new(now.Add(timing.ServeUnheard)))
}

// extend lets the instance serve on, because it has read back a renewal whose write began at the given time. sameTerm says that the ledger
// still has the term which the instance had read back there before.
func (p *Promise) extend(began time.Time, sameTerm bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !sameTerm && !p.MayServe() {
		p.forgotten = true
	}
	if p.forgotten {
		return ErrForgotten
	}
	p.until.Store(new(latest(*p.until.Load(), began.Add(timing.ServeUnheard))))
	return nil
}

// termKeeper keeps an instance's term in one ledger, and extends its [Promise] by the renewals there. Only the [Registrar] uses it.
type termKeeper struct {
	id      string
	view    *View
	promise *Promise

	term     *Note       // the term that was last written, or nil
	termRead bool        // whether the term has been read back
	unread   []time.Time // when the renewals began that are written but not read back, oldest first
}

// holdsTerm reports whether the instance has read its term back, and nobody has removed it since.
func (k *termKeeper) holdsTerm() bool {
	return k.termRead && k.view.Note(k.term.Subject, k.term.ID) != nil
}

// prepare returns the notes to write together with a renewal: a new term if the instance needs one, and tombstones for its earlier terms.
func (k *termKeeper) prepare(now time.Time) (notes []*Note) {
	k.promise.begin(now)
	switch {
	case k.holdsTerm():
		return nil
	case k.term != nil && !k.termRead:
		return nil // The term is written, and will be read back.
	}
	k.term = nil
	k.termRead = false
	k.unread = nil
	notes = append(notes, termNote.With(rand.Text()[:13]).New(InstanceKey(k.id), term{Front: k.promise.front}))
	for _, old := range k.view.termsOf(k.id) {
		notes = append(notes, old.Tombstone())
	}
	return notes
}

// written takes note of a successful renewal. The arguments are those that prepare has got and returned.
func (k *termKeeper) written(began time.Time, notes []*Note) {
	if len(notes) > 0 {
		k.term = notes[0]
	}
	k.unread = slices.DeleteFunc(k.unread, func(t time.Time) bool { return began.Sub(t) > timing.ServeUnheard })
	k.unread = append(k.unread, began)
}

// readBack extends the promise if the ledger shows a new renewal. A write alone is not enough. Only an instance that has read its renewal
// has also read every earlier removal of its term. lease is the time from a renewal's beginning to its [Instance.Lease].
func (k *termKeeper) readBack(lease time.Duration) error {
	own := k.view.Instance(k.id)
	at := slices.IndexFunc(k.unread, func(began time.Time) bool { return own != nil && own.Lease.Equal(began.Add(lease)) })
	if at < 0 {
		return nil
	}
	began := k.unread[at]
	sameTerm := k.holdsTerm()
	k.unread = k.unread[at+1:]
	k.termRead = true
	return k.promise.extend(began, sameTerm)
}

// entryRemoved reports whether somebody has removed the instance's entry since its last renewal.
func (k *termKeeper) entryRemoved() bool {
	return k.termRead && len(k.unread) == 0 && k.view.Instance(k.id) == nil
}
