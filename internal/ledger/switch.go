package ledger

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// The notes of a switch all have the mirror's name as their id. They therefore share a ledger partition, and an
// instance that has read its own note back has read all earlier ones.
var (
	// switchNote holds a proposal for a switch's state. Each has its own subject, switch.SEQ.RANDOM, so that compaction
	// can't change which was first.
	switchNote = Declare[Switch]("switch.*", PerMirror, "9fd705b")
	// memberNote holds an instance's acknowledgement of a switch's state. Its subject is member.INSTANCE.
	memberNote = Declare[Member]("member.*", PerInstance, "9fd705b")
)

// Switch is the stored state of a mirror's switch.
type Switch struct {
	epoch.Switch
	Token    string    `json:"token"`    // tells its writer whether this proposal has won
	Instance string    `json:"instance"` // its writer
	By       string    `json:"by,omitempty"`
	At       time.Time `json:"at"`
	// LimitMillis is how long the state may last before any instance gives the attempt up.
	LimitMillis int64  `json:"limitMs,omitempty"`
	Peer        bool   `json:"peer,omitempty"` // a Lockstep in front of the source takes part
	Why         string `json:"why,omitempty"`  // why the attempt was given up

	Err    error `json:"-"` // the state can't be read, and counts as FENCED
	offset int64
}

// Member is an instance's acknowledgement of a mirror's switch.
type Member struct {
	Seq   int64 `json:"seq"`             // the state that the instance has put into effect
	Front bool  `json:"front,omitempty"` // it serves a front, so every attempt waits for it
	// Error says why it can't take part in that state. If the state is settled, or a later one is not in effect yet, Error
	// names a client whose writes hold a fence up.
	Error string `json:"error,omitempty"`
	// These describe its fronts' clients since the last fence began.
	Connections int   `json:"connections,omitempty"`
	Moved       int   `json:"moved,omitempty"`
	Unread      int   `json:"unread,omitempty"`
	WaitMillis  int64 `json:"waitMs,omitempty"`
}

// readSwitch is a state, and when the view has read it.
type readSwitch struct {
	Switch
	read time.Time
}

// switches holds the notes of all switches. The view's lock guards the plain maps.
type switches struct {
	states    sync.Map                     // mirror → *readSwitch
	proposals map[noteKey]int64            // the Seq of each proposal in the ledger
	members   map[string]map[string]Member // by mirror and instance
	frontLeft map[string]time.Time         // by mirror, when this view last saw a front's acknowledgement go
	changed   chan struct{}
	arrived   atomic.Int64 // when a switch was last about to bring clients here, in ms
}

// apply takes in a note, which is a ledger entry, or its removal if n is nil. An instance changes a switch's state by writing a
// proposal with the next sequence number, Seq. A state never goes back, not even if the ledger loses writes.
func (s *switches) apply(k noteKey, n *Note, offset int64) {
	if id, ok := partOf(memberNote.name, k.subject); ok {
		s.applyMember(k.id, id, n)
		s.announce()
	}
	if isAboutPassed(k.subject) {
		s.announce()
	}
	rest, ok := partOf(switchNote.name, k.subject)
	if !ok {
		return
	}
	number, _, _ := strings.Cut(rest, ".")
	seq, err := strconv.ParseInt(number, 10, 64)
	if n == nil || err != nil {
		delete(s.proposals, k)
		return
	}

	s.proposals[k] = seq
	switch now := s.state(k.id); {
	case seq < now.Seq:
		return // The proposal is for an earlier state.
	case seq == now.Seq && offset >= now.offset:
		// Two instances may propose different states with one Seq. The first in the ledger counts, so that all instances agree on it
		// (W8).
		return
	}

	next, err := switchNote.Read(n)
	if err == nil {
		// The value must have the Seq that its key names. Side (the clients' cluster) and Step (the switch's progress) must not be
		// above the highest values that this release knows. Otherwise the state counts as FENCED, so that the fronts don't guess a
		// cluster.
		known := next.Seq == seq && next.Side <= epoch.SideDestination && next.Step <= epoch.SwitchHeld
		if !known {
			err = fmt.Errorf("ledger entry %q holds no known state", n.Key())
		}
	}
	if err != nil {
		next = &Switch{Switch: epoch.Switch{Seq: seq, Step: epoch.SwitchFenced}, Err: err}
	}
	next.offset = offset
	if next.Step == epoch.SwitchHeld && next.Side == epoch.SideSource {
		s.arrived.Store(max(s.arrived.Load(), next.At.UnixMilli()))
	}
	s.states.Store(k.id, &readSwitch{*next, time.Now()})
	s.announce()
}

func (s *switches) announce() {
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *switches) applyMember(mirror, escaped string, n *Note) {
	id, err := url.PathUnescape(escaped)
	if n == nil || err != nil {
		// Compaction, or a view that has begun later, leaves only the tombstone, and that may be a front's.
		if was, known := s.members[mirror][id]; was.Front || !known {
			s.frontLeft[mirror] = time.Now()
		}
		delete(s.members[mirror], id)
		return
	}
	m, err := memberNote.Read(n)
	if err != nil {
		m = &Member{Seq: -1, Front: true, Error: err.Error()}
	}
	if s.members[mirror] == nil {
		s.members[mirror] = map[string]Member{}
	}
	s.members[mirror][id] = *m
}

func (s *switches) state(mirror string) Switch {
	if found, ok := s.states.Load(mirror); ok {
		return found.(*readSwitch).Switch
	}
	return Switch{}
}

// Switch returns the state of a mirror's switch. It takes no lock.
func (v *View) Switch(mirror string) Switch { return v.switches.state(mirror) }

// SwitchChanged is [View.Changed] for the states and members of switches, and for the notes about [Passed].
func (v *View) SwitchChanged() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.switches.changed
}

// Switched returns the sorted names of the mirrors that have had a front or a switch.
func (v *View) Switched() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	names := slices.Collect(maps.Keys(v.switches.members))
	for mirror := range v.switches.states.Range {
		names = append(names, mirror.(string))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Members returns the acknowledgements of a mirror's switch by instance, in a new map.
func (v *View) Members(mirror string) map[string]Member {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.switches.members[mirror])
}

// Fronted reports whether a mirror has a front, or has had one that may only be restarting (W38).
//
// An instance takes its acknowledgement away when it ends, and its successor answers for the ledger before it has stored a
// new one. So a missing acknowledgement proves nothing by itself: a front is gone only once an instance has run for a while
// without it. The view notes each departure as it reads the ledger, so the answer is the same whenever the caller first asks.
func (v *View) Fronted(mirror string, now time.Time) bool {
	v.mu.Lock()
	left := v.switches.frontLeft[mirror]
	registered := false
	for _, m := range v.switches.members[mirror] {
		registered = registered || m.Front
	}
	v.mu.Unlock()
	if registered || left.IsZero() {
		return registered
	}
	return now.Sub(left) < timing.FrontReturns || !slices.ContainsFunc(v.Instances(), func(i *Instance) bool {
		return now.Before(i.Lease) && !i.Started.IsZero() && now.Sub(i.Started) >= timing.FrontReturns
	})
}

// Prepared reports whether the partition, which may be nil, has a stop that is [Origin.Prepared], and is not STOPPED yet.
func (p *Partition) Prepared() bool {
	return p.Mark() > 0 && p.Command.By.Prepared && p.Record.State != epoch.StateStopped
}

// Mark returns the [Origin.Mark] of the partition's newest command: the Seq of the state in which a switch has given that command. It
// is 0 if no switch has a part in the command.
func (p *Partition) Mark() int64 {
	switch {
	case p == nil || p.Command == nil || p.Record == nil:
		return 0
	case p.Command.Seq < p.Record.CommandSeq:
		// The instance that mirrors the partition has handled a newer command. This one has reached the ledger late, and is never
		// obeyed.
		return 0
	}
	return p.Command.By.Mark
}

// ErrOvertaken means that the ledger holds another state than the one proposed.
var ErrOvertaken = errors.New("another change of the switch came first")

// Propose stores next, which must derive from the view's state, and returns when the view shows it. After any other
// error than [ErrOvertaken] the proposal may still win, so only the view can tell the state (W8).
func (w *Writer) Propose(ctx context.Context, mirror string, next Switch) error {
	if now := w.view.Switch(mirror); now.Err != nil {
		return fmt.Errorf("not overwritten: %w", now.Err)
	}
	next.Token = rand.Text()[:13]
	next.At = time.Now().UTC()
	n := switchNote.New(mirror, next)
	value, err := n.Encode()
	if err != nil {
		return err
	}
	home := PartitionFor(mirror, Partitions)
	var base int64
	err = w.retry(ctx, func() (err error) {
		// A second write of one key would move that proposal behind a rival at the next compaction.
		n.Subject = switchNote.With(fmt.Sprintf("%d.%s", next.Seq, rand.Text()[:13])).name
		es := append([]entry{{key: n.Key(), value: value}}, w.view.outdated(mirror)...)
		base, err = w.produceOnce(ctx, home, batch{bytes: encodeBatch(-1, -1, -1, false, es)})
		return err
	})
	if err == nil {
		err = w.view.WaitFor(ctx, home, base+1)
	}
	switch {
	case w.view.Switch(mirror).Token == next.Token:
		return nil
	case err != nil:
		return fmt.Errorf("store %s in the ledger: %w", next.State(), err)
	}
	return ErrOvertaken
}

// outdated returns tombstones for the proposals of earlier states.
func (v *View) outdated(mirror string) (es []entry) {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := v.Switch(mirror).Seq
	for k, seq := range v.switches.proposals {
		if k.id == mirror && seq < now {
			es = append(es, entry{key: (&Note{Subject: k.subject, ID: k.id}).Key()})
		}
	}
	return es
}

// PutMember stores an instance's acknowledgement, after any notes that go with it, and returns when the view shows it.
func (w *Writer) PutMember(ctx context.Context, mirror, instance string, m Member, with ...*Note) error {
	return w.PutNotes(ctx, append(with, memberNote.With(url.PathEscape(instance)).New(mirror, m))...)
}

// memberships returns tombstones for an instance's acknowledgements.
func (v *View) memberships(instance string) (es []entry) {
	es = v.passedOf(instance)
	v.mu.Lock()
	defer v.mu.Unlock()
	for mirror, members := range v.switches.members {
		for _, n := range []*Note{
			touchedNote.With(url.PathEscape(instance)).Find(v, mirror), heardNote.With(url.PathEscape(instance)).Find(v, mirror),
		} {
			if n != nil {
				es = append(es, entry{key: n.Key()})
			}
		}
		if _, ok := members[instance]; ok {
			es = append(es, entry{key: memberNote.With(url.PathEscape(instance)).Tombstone(mirror).Key()})
		}
	}
	return es
}
