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

// All ledger entries of a switch have the mirror's name as their id, so they go to the same partition of the ledger topic. An instance that
// has read its own entry back has therefore read all earlier entries of that switch.
var (
	// switchNote holds a proposal for a switch's state. Each proposal has its own subject, switch.SEQ.RANDOM, so that compaction can't
	// change which proposal came first.
	switchNote = Declare[Switch]("switch.*", PerMirror, "9fd705b")
	// switchAckNote holds an instance's acknowledgement of a switch's state. Its subject is member.INSTANCE.
	switchAckNote = Declare[SwitchAck]("member.*", PerInstance, "9fd705b")
)

// Switch is the state of a mirror's switch as the ledger stores it. It says which cluster the clients use, how far a switch in progress has
// got, and who set this state. All fronts follow it.
type Switch struct {
	epoch.Switch
	// Token is a random value. If several instances propose a state at once, each uses its Token to recognise whether its proposal has won.
	Token    string    `json:"token"`
	Instance string    `json:"instance"` // the instance that wrote this state
	By       string    `json:"by,omitempty"`
	At       time.Time `json:"at"`
	// LimitMillis is how long the state may last before any instance may abort the switch.
	LimitMillis int64  `json:"limitMs,omitempty"`
	Peer        bool   `json:"peer,omitempty"` // Peer is set if the source has a Lockstep of its own that takes part in the switch.
	AbortReason string `json:"why,omitempty"`  // why the switch was aborted

	Err    error `json:"-"` // set if the stored state is unreadable; it is then treated as FENCED
	offset int64
}

// SwitchAck is the ledger entry with which an instance confirms that it has put a state of a switch into effect, or reports why it can't.
// The instance that runs the switch waits for these entries before it goes on.
type SwitchAck struct {
	Seq   int64 `json:"seq"`             // the sequence number of the state that the instance has put into effect
	Front bool  `json:"front,omitempty"` // whether the instance serves a front; if so, every switch waits for it
	// Error normally says why the instance can't put the state Seq into effect. In two cases, Error instead names a client whose writes
	// keep the fronts from reaching FENCED. The cases are that the state Seq is FREE or POINTED, and that a later state is not in effect
	// yet.
	Error string `json:"error,omitempty"`
	// These fields describe the clients of the instance's fronts, since the fronts last began to make requests wait for a switch.
	Connections int   `json:"connections,omitempty"`
	Moved       int   `json:"moved,omitempty"`
	Unread      int   `json:"unread,omitempty"`
	WaitMillis  int64 `json:"waitMs,omitempty"`
}

// cachedSwitch is the in-memory copy of a mirror's switch state, together with the time at which this instance read that state from the
// ledger.
type cachedSwitch struct {
	Switch
	readAt time.Time
}

// switchCache holds each mirror's current switch state and the instances' acknowledgements of it, decoded from the ledger. View.mu guards
// the ordinary maps.
type switchCache struct {
	states              sync.Map                        // mirror → *cachedSwitch
	proposals           map[noteKey]int64               // the Seq of each proposal in the ledger
	acks                map[string]map[string]SwitchAck // by mirror and instance
	frontDeregisteredAt map[string]time.Time            // by mirror, when this instance last read the removal of a front's acknowledgement
	changed             chan struct{}
	lastInboundMillis   atomic.Int64 // when a switch was last about to move clients to this cluster, in Unix ms
}

// apply updates the cache with the ledger entry n, or with the entry's removal if n is nil. An instance changes a switch's state by writing
// a proposal with the next sequence number, Seq. The cached state never goes back, not even if the ledger loses writes.
func (s *switchCache) apply(k noteKey, n *Note, offset int64) {
	if id, ok := matchWildcard(switchAckNote.name, k.subject); ok {
		s.applyAck(k.id, id, n)
		s.notifyChanged()
	}
	if isPassedSubject(k.subject) {
		s.notifyChanged()
	}
	rest, ok := matchWildcard(switchNote.name, k.subject)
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
		// Two instances may propose different states with the same Seq. The first proposal in the ledger wins, so that all instances agree
		// (W8).
		return
	}

	next, err := switchNote.Read(n)
	if err == nil {
		// The value must have the same Seq as its key. Side (the clients' cluster) and Step (the switch's progress) must not be above the
		// highest values that this release knows. Otherwise the state is treated as FENCED, so that the fronts don't guess a cluster.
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
		s.lastInboundMillis.Store(max(s.lastInboundMillis.Load(), next.At.UnixMilli()))
	}
	s.states.Store(k.id, &cachedSwitch{*next, time.Now()})
	s.notifyChanged()
}

func (s *switchCache) notifyChanged() {
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *switchCache) applyAck(mirror, escaped string, n *Note) {
	id, err := url.PathUnescape(escaped)
	if n == nil || err != nil {
		// This instance may never have read the deleted acknowledgement, because compaction had already removed it or because the instance
		// began reading later. In that case, assume that the acknowledgement came from an instance with a front.
		if was, known := s.acks[mirror][id]; was.Front || !known {
			s.frontDeregisteredAt[mirror] = time.Now()
		}
		delete(s.acks[mirror], id)
		return
	}
	ack, err := switchAckNote.Read(n)
	if err != nil {
		ack = &SwitchAck{Seq: -1, Front: true, Error: err.Error()}
	}
	if s.acks[mirror] == nil {
		s.acks[mirror] = map[string]SwitchAck{}
	}
	s.acks[mirror][id] = *ack
}

func (s *switchCache) state(mirror string) Switch {
	if found, ok := s.states.Load(mirror); ok {
		return found.(*cachedSwitch).Switch
	}
	return Switch{}
}

// Switch returns the state of a mirror's switch. It takes no lock.
func (v *View) Switch(mirror string) Switch { return v.switches.state(mirror) }

// SwitchChanged returns a channel that is closed at the next change of a switch's state or of an acknowledgement. It is also closed when an
// instance queries or reports the number of forwarded records ([Passed]).
func (v *View) SwitchChanged() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.switches.changed
}

// SwitchedMirrors returns the sorted names of the mirrors that have had a front or a switch.
func (v *View) SwitchedMirrors() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	names := slices.Collect(maps.Keys(v.switches.acks))
	for mirror := range v.switches.states.Range {
		names = append(names, mirror.(string))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// SwitchAcks returns the acknowledgements of a mirror's switch by instance, in a new map.
func (v *View) SwitchAcks(mirror string) map[string]SwitchAck {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.switches.acks[mirror])
}

// HasFront reports whether a mirror has a front, or had a front that may only be restarting (W38).
//
// An instance removes its [SwitchAck] when it shuts down. After a restart, the instance already acts on the ledger before it has stored a
// new SwitchAck. So a missing SwitchAck alone doesn't show that the front is gone. The front is treated as gone only after some instance
// has run for a while without the front. The time of each removal is remembered when the removal is read from the ledger. So the result
// doesn't depend on when HasFront is first called.
func (v *View) HasFront(mirror string, now time.Time) bool {
	v.mu.Lock()
	deregisteredAt := v.switches.frontDeregisteredAt[mirror]
	registered := false
	for _, ack := range v.switches.acks[mirror] {
		registered = registered || ack.Front
	}
	v.mu.Unlock()
	if registered || deregisteredAt.IsZero() {
		return registered
	}
	return now.Sub(deregisteredAt) < timing.FrontRestartGrace || !slices.ContainsFunc(v.Instances(), func(i *Instance) bool {
		return now.Before(i.Lease) && !i.Started.IsZero() && now.Sub(i.Started) >= timing.FrontRestartGrace
	})
}

// Prepared reports whether a switch has requested the partition's failover in advance ([Origin.Prepared]), and the partition is not STOPPED
// yet. p may be nil.
func (p *Partition) Prepared() bool {
	return p.Mark() > 0 && p.Command.By.Prepared && p.Record.State != epoch.StateStopped
}

// Mark returns the sequence number of the switch state in which the partition's newest command was given ([Origin.Mark]). It returns 0 if
// the command has nothing to do with a switch.
func (p *Partition) Mark() int64 {
	switch {
	case p == nil || p.Command == nil || p.Record == nil:
		return 0
	case p.Command.Seq < p.Record.CommandSeq:
		// The instance that mirrors the partition has already handled a newer command. This command reached the ledger late, and is never
		// carried out.
		return 0
	}
	return p.Command.By.Mark
}

// ErrOvertaken means that another proposal for the switch's state reached the ledger first.
var ErrOvertaken = errors.New("another change of the switch came first")

// Propose tries to make next the state of a mirror's switch, and returns when this instance has read the proposal back. next must be
// derived from the state that [View.Switch] returns. After any error other than [ErrOvertaken], the proposal may still win. The caller must
// then read the state from the ledger to find out (W8).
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
	ledgerPartition := PartitionFor(mirror, Partitions)
	var base int64
	err = w.retry(ctx, func() (err error) {
		// Each try uses a new key. If one key were written twice, compaction would remove the first write, and a competing proposal could
		// then come first.
		n.Subject = switchNote.With(fmt.Sprintf("%d.%s", next.Seq, rand.Text()[:13])).name
		es := append([]entry{{key: n.Key(), value: value}}, w.view.outdatedProposals(mirror)...)
		base, err = w.produceOnce(ctx, ledgerPartition, batch{bytes: encodeBatch(-1, -1, -1, false, es)})
		return err
	})
	if err == nil {
		err = w.view.WaitFor(ctx, ledgerPartition, base+1)
	}
	switch {
	case w.view.Switch(mirror).Token == next.Token:
		return nil
	case err != nil:
		return fmt.Errorf("store %s in the ledger: %w", next.State(), err)
	}
	return ErrOvertaken
}

// outdatedProposals returns tombstones for the proposals of a switch's earlier states.
func (v *View) outdatedProposals(mirror string) (es []entry) {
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

// PutSwitchAck stores the given notes, and then an instance's acknowledgement of a switch's state. It returns when this instance has read
// all of these entries back.
func (w *Writer) PutSwitchAck(ctx context.Context, mirror, instance string, ack SwitchAck, notes ...*Note) error {
	return w.PutNotes(ctx, append(notes, switchAckNote.With(url.PathEscape(instance)).New(mirror, ack))...)
}

// instanceTombstones returns tombstones for the ledger entries that an instance has written for switches: its acknowledgements, its reports
// and its queries.
func (v *View) instanceTombstones(instance string) (es []entry) {
	es = v.passedTombstones(instance)
	v.mu.Lock()
	defer v.mu.Unlock()
	for mirror, acks := range v.switches.acks {
		for _, n := range []*Note{
			touchedNote.With(url.PathEscape(instance)).Find(v, mirror), memberReportNote.With(url.PathEscape(instance)).Find(v, mirror),
		} {
			if n != nil {
				es = append(es, entry{key: n.Key()})
			}
		}
		if _, ok := acks[instance]; ok {
			es = append(es, entry{key: switchAckNote.With(url.PathEscape(instance)).Tombstone(mirror).Key()})
		}
	}
	return es
}
