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
	// switchNote holds a proposed next state of a switch. If instances propose different states at once, the first proposal in the ledger
	// wins. Each proposal has a key of its own, with switch.SEQ.RANDOM, so that compaction can't change which proposal came first.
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
	// Error normally says why the instance can't put the state Seq into effect. While the switch's state is FREE or POINTED, Error may
	// instead name a client whose writes would delay FENCED. While the instance has yet to acknowledge FENCED, Error may name a client
	// whose writes are delaying that acknowledgement.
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
	states    sync.Map                        // mirror → *cachedSwitch
	proposals map[noteKey]int64               // the Seq of each proposal in the ledger
	acks      map[string]map[string]SwitchAck // by mirror and instance
	// by mirror, when this instance last read from the ledger that a front had deregistered
	frontDeregisteredAt map[string]time.Time
	changed             chan struct{}
	lastInboundMillis   atomic.Int64 // when a switch was last about to move clients to this cluster, in Unix ms
}

// apply updates the cached switch states and acknowledgements with the ledger entry n, or with the entry's removal if n is nil. If n
// proposes a state with a higher sequence number (Seq) than the cached state's, that state becomes the current one. An older state never
// replaces a newer one, even if the ledger loses writes.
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
		// An instance has deleted its acknowledgement of the switch's state. The deleted entry said whether that instance had a front. This
		// instance may never have read the entry, for example because compaction had removed it. In that case assume a front, so that a
		// front that is only restarting isn't treated as gone (W38).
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

// SwitchChanged returns a channel that is closed at the next change of a ledger entry that switches wait for. Such an entry is a switch's
// state, or an instance's confirmation of that state. It can also be a query or a report about how many records the fronts have forwarded
// ([Passed]).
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

// HasFront reports whether a mirror has a front. A front that may be in the middle of a restart counts too (W38).
//
// A front is registered in the ledger through its instance's [SwitchAck], which the instance removes when it shuts down. After a restart,
// the instance acts on the ledger before it has registered the front again. So a deregistered front counts as gone only after
// [timing.FrontRestartGrace], and only if some instance has been running for that long.
//
// The grace period begins when this instance reads the deregistration, not when HasFront is first called.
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

// Mark returns the number that links the partition's newest command to a switch, or 0 if the command has nothing to do with a switch. The
// ledger numbers a switch's states consecutively, and a command carries the number of the state in which the switch gave it
// ([Origin.Mark]).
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

// outdatedProposals returns tombstones for the ledger entries that proposed earlier states of a mirror's switch. Each change of a switch's
// state is written under a new key, so compaction alone would never remove these entries.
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

// instanceTombstones returns tombstones for the ledger entries that an instance has written about itself for switches. These are its
// confirmations of switch states, its reports of group members and written topics, and its queries and reports about forwarded records.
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
