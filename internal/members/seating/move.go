package seating

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// groupTimeout limits the time for creating the seats of one group. raiseGenerationLimit limits how much of that time is spent on raising
// the group generation.
const groupTimeout, raiseGenerationLimit = 30 * time.Second, time.Second

// Destination gives access to the brokers and the ledger of the cluster that consumer groups move to in a switch. Seats are created on that
// cluster. The methods of Destination remove the seats and ledger notes that are no longer needed.
type Destination struct {
	Client *kgo.Client
	Notes  seatnote.Reader
	Writer *ledger.Writer
}

// Options configure a [Mover]: the switch attempt that it works for, and the two clusters between which it moves the consumer groups. All
// fields are required.
type Options struct {
	Attempt seatnote.Attempt
	From    Source
	To      Destination
	Dialer  *kconn.Dialer // connects to the brokers of To
}

// Mover creates and maintains the seats for one attempt at a switch, so that running consumers keep their partitions on the destination.
// Only [Mover.KeepAlive], [Mover.DescribeGroups] and [Mover.Commit] may run concurrently with other methods.
type Mover struct {
	Options
	to *coordinatorClient

	known   seats.KnownMembers
	partial bool // a front has seen more members than it could report
	// owners remembers how the instances shared the work of mirroring before the first seat was created. If that has changed since, an
	// instance may have left a delayed offset commit unreported (see [Mover.mayCommitLate]).
	owners        map[string]string
	lastHeartbeat map[string]time.Time // by the seat's member id; only sendHeartbeats uses the map

	mu     sync.Mutex
	groups map[string]*seatedGroup // groups holds the groups that have a note in the ledger. A value is nil while its group has no seats.
	failed map[string]error        // the reason why a group gets no seats, by group

	commitUnconfirmed atomic.Bool // a request of [Mover.Commit] got no response
}

// New returns a Mover that has not created any seats yet. The caller must close it.
func New(o Options) *Mover {
	return &Mover{
		Options:       o,
		known:         seats.KnownMembers{},
		lastHeartbeat: map[string]time.Time{},
		groups:        map[string]*seatedGroup{},
		failed:        map[string]error{},
		to: &coordinatorClient{
			client: o.To.Client,
			dialer: o.Dialer,
			addrs:  map[string]string{},
			idle:   map[string][]*kconn.Conn{},
			most:   maxConcurrentSeats,
		},
	}
}

// Close closes the connections. The seats remain in their groups.
func (m *Mover) Close() { m.to.close("") }

// AddMembers adds the group members that a front has reported in the ledger.
func (m *Mover) AddMembers(h ledger.MemberReport) error {
	all, err := h.UnpackMembers()
	m.known.Add(all...)
	m.partial = m.partial || h.Partial
	return err
}

// GroupSnapshot describes the running consumer groups of both clusters at one moment. A [Mover] decides from it which seats to create,
// replace or remove.
type GroupSnapshot struct {
	from []groupmove.Group
	to   map[string]groupmove.Group
}

// AnySeatable reports whether any group that takes part in the switch could get seats. The function moves reports whether a group takes
// part.
func (l *GroupSnapshot) AnySeatable(moves func(group string) bool) bool {
	return slices.ContainsFunc(l.from, func(g groupmove.Group) bool { return seatable(g) && moves(g.Name) })
}

// DescribeGroups describes the clients' running groups on the source, and the groups with the same names on the destination.
func (m *Mover) DescribeGroups(ctx context.Context) (*GroupSnapshot, error) {
	l := &GroupSnapshot{to: map[string]groupmove.Group{}}
	return l, retry(ctx, func(ctx context.Context) (err error) {
		l.from, err = groupmove.ActiveGroups(ctx, m.From.Client, isClientGroup)
		if err != nil || len(l.from) == 0 {
			return err
		}
		onDestination, err := groupmove.ActiveGroups(ctx, m.To.Client, func(name string) bool {
			return groupmove.ContainsGroup(l.from, name)
		})
		clear(l.to)
		for _, g := range onDestination {
			l.to[g.Name] = g
		}
		return err
	})
}

func retry(ctx context.Context, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	return ask.Retry(ctx, func() error { return try(ctx) })
}

// Prepare creates the seats while the clients are still working. Two results tell the caller that another call is worthwhile:
//   - fresh is true if Prepare has tried to create seats for a group that had none. That takes time, in which further groups may have
//     started.
//   - unseen is true if too little is known about some group to create its seats. The next heartbeats of its members may supply the rest.
func (m *Mover) Prepare(
	ctx context.Context,
	l *GroupSnapshot,
	moves func(group string) bool,
	until time.Time,
) (fresh, unseen bool, err error) {
	if m.owners == nil {
		m.owners, err = m.readOwners(ctx)
		if err != nil {
			return false, false, err
		}
	}
	plans, unseen := m.planAll(l, moves)
	for name := range plans {
		fresh = fresh || m.seatsOf(name) == nil
	}
	return fresh, unseen, m.apply(ctx, l, plans, applyOptions{deadline: until})
}

// Finish brings the seats up to date with the changes in the groups since Prepare. It runs while the switch pauses the clients, after the
// groups' offsets have been copied for the last time. The description of the groups, l, must have been read during the same pause.
//
// If skippedWait is true, the switch has gone ahead before all copying was complete. Finish then replaces all seats.
func (m *Mover) Finish(ctx context.Context, l *GroupSnapshot, moves func(group string) bool, until time.Time, skippedWait bool) error {
	// All clients are about to connect from this address, and only the seats' heartbeats remain to be sent.
	defer m.to.limitTo(maxConcurrentRequests)
	// The mirror commits copied offsets with a seat's member id. If such a commit may still be in flight, it could overwrite a later commit
	// of the moved client. All seats are then replaced, so that the coordinator refuses the delayed commit (W43).
	replaceAll := skippedWait || (len(m.allGroups()) > 0 && m.mayCommitLate(ctx))
	x := applyOptions{deadline: until, sealed: true, replaceAll: replaceAll}
	plans, _ := m.planAll(l, moves)
	if err := m.apply(ctx, l, plans, x); err != nil {
		return err
	}
	if err := m.upgradeAll(ctx); err != nil {
		return err
	}
	return m.eachSeated(ctx, func(p *seats.Plan) bool { return p.Rebalancing }, func(s *seatedGroup) error {
		return retry(ctx, func(ctx context.Context) error { return m.to.remove(ctx, s.plan.Group, s.ids[len(s.ids)-1:]) })
	})
}

// eachSeated calls f concurrently for each group that has seats and whose plan satisfies selects.
func (m *Mover) eachSeated(ctx context.Context, selects func(*seats.Plan) bool, f func(*seatedGroup) error) error {
	all := m.newGroupRunner()
	for name, s := range m.allGroups() {
		if s != nil && selects(s.plan) {
			all.start(ctx, name, s.plan, func() error { return f(s) })
		}
	}
	return all.wait(ctx)
}

var errOccupied = errors.New("the other cluster has members of the same group")

// planAll returns the plans of the groups that should have seats. If a group can't be planned, the reason is stored in m.failed.
func (m *Mover) planAll(l *GroupSnapshot, moves func(group string) bool) (_ map[string]*seats.Plan, unseen bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	plans := map[string]*seats.Plan{}
	// Some reasons why a group got no seats are temporary. They are forgotten, so that the group is tried again:
	//   - errOccupied: the group had other members on the destination, which may have left.
	//   - ErrMembersUnseen: no front had seen the group's members, which may have sent heartbeats since.
	//   - ErrRebalancing, ErrRevoking: the group was in a rebalance, which may have ended.
	maps.DeleteFunc(m.failed, func(_ string, err error) bool {
		return errors.Is(err, errOccupied) || errors.Is(err, seats.ErrMembersUnseen) ||
			errors.Is(err, seats.ErrRebalancing) || errors.Is(err, seats.ErrRevoking)
	})
	for _, g := range l.from {
		if !seatable(g) || !moves(g.Name) || m.failed[g.Name] != nil {
			continue
		}
		own := cmp.Or(m.groups[g.Name], &seatedGroup{})
		p, err := m.planOf(g, own.plan)
		switch {
		case err != nil:
			m.failed[g.Name] = err
			if m.From.isAffected(g) {
				unseen = true
			}
		case m.From.hasOtherMembers(l.to[g.Name], own.ids) && (own.plan != nil || !m.To.Notes.Vacant(g.Name)):
			m.failed[g.Name] = errOccupied
		default:
			plans[g.Name] = p
		}
	}
	return plans, unseen
}

func (m *Mover) planOf(g groupmove.Group, earlier *seats.Plan) (*seats.Plan, error) {
	stored := m.From.Notes.Timeouts(g.Name)
	localSeats := m.From.Notes.Seats(g.Name)
	if g.Kind == groupmove.Consumer {
		return seats.NewConsumerPlan(g.Consumer, m.known, stored, localSeats, earlier)
	}
	return seats.NewPlan(g.Classic, m.known, stored, localSeats, earlier)
}

// applyOptions are the settings for one call of [Mover.apply], which creates, replaces and removes seats so that they match the groups'
// plans.
type applyOptions struct {
	deadline time.Time // a group whose seats are not ready by this time gets none
	// sealed means that the groups' offsets have been copied for the last time. The mirror must therefore not commit offsets with the new
	// seats' member ids. Only the clients may.
	sealed     bool
	replaceAll bool // replace even the seats that still match their plan
}

// apply creates or replaces seats so that each group in plans has the seats of its plan. It removes the seats of all other groups.
func (m *Mover) apply(ctx context.Context, l *GroupSnapshot, plans map[string]*seats.Plan, x applyOptions) error {
	if err := m.registerGroups(ctx, plans); err != nil {
		return fmt.Errorf("store the groups in the ledger: %w", err)
	}
	timely, cancel := context.WithDeadline(ctx, x.deadline)
	defer cancel()
	all := m.newGroupRunner()
	for name, s := range m.allGroups() {
		p, onDestination := plans[name], l.to[name]
		// A client takes over its seat's partitions, so seats that no longer match the group must be replaced or removed.
		if x.replaceAll || !s.matches(p, onDestination) {
			all.start(ctx, name, p, func() error { return m.updateSeats(ctx, timely, name, p, x) })
		}
	}
	return all.wait(ctx)
}

// matches reports whether a group's existing seats can be kept. p describes the seats that the group needs now, or is nil if the group
// should have none. onDestination is the group as its new coordinator describes it. s may be nil.
func (s *seatedGroup) matches(p *seats.Plan, onDestination groupmove.Group) bool {
	switch {
	case s == nil:
		return false // The group has no seats yet.
	case !s.plan.Equal(p):
		return false // The group has changed on the source, or should no longer have seats.
	}

	// The seats can be kept unless the new coordinator has removed a seat, added another member, or begun a rebalance.
	return seats.Stable(onDestination.Classic) && len(onDestination.Members) == len(s.ids)
}

// registerGroups enters the groups in plans into the ledger, before their seats are created. So if this instance dies, another instance can
// find the groups and remove the seats. Each new entry lists no seats yet, and replaces the entries that earlier switch attempts stored for
// the group. Groups that this Mover has already entered are skipped.
func (m *Mover) registerGroups(ctx context.Context, plans map[string]*seats.Plan) error {
	notes := []*ledger.Note{seatnote.VacantNote.New(m.Attempt.ID(), m.Attempt)}
	noted := m.allGroups()
	var fresh []string
	for name := range plans {
		if _, has := noted[name]; has {
			continue
		}
		for _, n := range seatnote.GroupSubject(name).All(m.To.Notes.View) {
			notes = append(notes, n.Tombstone())
		}
		fresh = append(fresh, name)
		notes = append(notes, m.newGroupNote(name).Note())
		m.setSeats(name, nil)
	}
	if len(fresh) == 0 {
		return nil
	}
	// Looking up all coordinators at once avoids a FindCoordinator request for each group. It is only an optimisation, so an error is
	// ignored.
	_ = m.to.find(ctx, fresh...)
	return m.To.Writer.PutNotes(ctx, notes...)
}

func (m *Mover) newGroupNote(group string) seatnote.Group {
	return seatnote.Group{Attempt: m.Attempt, Name: group, At: time.Now().UTC()}
}

// updateSeats gives a group the seats that p describes, or removes the group's seats if p is nil. The parameter timely carries the deadline
// for creating the seats. If that deadline passes, the group is left without seats.
func (m *Mover) updateSeats(ctx, timely context.Context, name string, p *seats.Plan, x applyOptions) error {
	if x.sealed && m.Has(name) {
		// The clients are paused, and the group already has seats. Replacing them is quick, so the deadline for creating seats doesn't
		// apply. If ctx ends nevertheless, the whole switch attempt fails, and the group is not moved without seats.
		timely = ctx
	}
	var failure error
	if p != nil {
		var s *seatedGroup
		s, failure = m.createWithRetries(timely, p, x)
		if failure == nil {
			g := m.newGroupNote(name)
			g.Mapping = p.Mapping(s.ids, s.generation)
			g.Sealed = x.sealed
			if n := g.Note(); len(n.Value) <= ledger.MaxNoteBytes {
				m.setSeats(name, s)
				return m.To.Writer.PutNotes(ctx, n)
			}
			failure = errors.New("they are too many for the ledger")
		}
	}
	if ctx.Err() != nil {
		return errSeatsTimedOut
	}
	if s := m.seatsOf(name); p == nil && s != nil {
		return m.removeSeats(ctx, name, s.ids, nil)
	}
	// The seats' ids must be looked up, because a seat that was still joining has not received its id.
	return m.removeSeats(ctx, name, nil, failure)
}

// removeSeats removes a group's seats and its ledger note. If ids is nil, it looks up the seats' member ids. failure is the reason why the
// group gets no seats, and may be nil.
func (m *Mover) removeSeats(ctx context.Context, name string, ids []string, failure error) error {
	err := retry(ctx, func(ctx context.Context) (err error) {
		if ids == nil {
			ids, err = m.listSeats(ctx, name, m.to.members)
		}
		return cmp.Or(err, m.to.remove(ctx, name, ids))
	})
	if err != nil && !isFinalRefusal(err) {
		// Only errors that a retry could fix are returned. A refusal such as a failed authorisation is ignored, because Lockstep could then
		// not have created any seats either.
		return err
	}
	m.mu.Lock()
	delete(m.groups, name)
	if failure != nil {
		m.failed[name] = failure
	}
	m.mu.Unlock()
	return m.To.Writer.PutNotes(ctx, m.newGroupNote(name).Note().Tombstone())
}

var errSeatsTimedOut = errors.New("the other cluster did not take the members in time")

// createWithRetries creates the seats that p describes. It retries until it succeeds, until it gets an error that a retry can't fix, or
// until the time is up.
func (m *Mover) createWithRetries(ctx context.Context, p *seats.Plan, x applyOptions) (s *seatedGroup, _ error) {
	ctx, cancel := context.WithTimeout(ctx, groupTimeout)
	defer cancel()
	raiseFor := raiseGenerationLimit
	if x.sealed {
		// The clients are paused, so less time is spent on raising the group generation towards its value on the source. If the group has
		// had seats before, its generation is nearly there anyway.
		raiseFor /= 20
	}
	for pauses := backoff.New(switchover.QuickPause, switchover.RetryPause); ctx.Err() == nil; pauses.Sleep(ctx) {
		old, err := m.formerSeats(ctx, p)
		if err == nil {
			s, err = m.to.createSeats(ctx, p, old, raiseFor)
		}
		if err == nil {
			return s, nil
		}
		if why := permanentError(err); why != nil {
			return nil, why
		}
	}
	return nil, errSeatsTimedOut
}

// formerSeats returns the member ids of the seats that a group already has on the destination. The caller removes these old seats once a
// new seat has joined.
//
// Old seats that use the consumer protocol (KIP-848) are an exception: formerSeats removes them at once, and doesn't return them. The new
// seats join with the classic protocol, and none of them could become the leader of a group that has KIP-848 members.
func (m *Mover) formerSeats(ctx context.Context, p *seats.Plan) ([]string, error) {
	ids, err := m.listSeats(ctx, p.Group, m.to.members)
	if err != nil || len(ids) > 0 || p.Upgrade == nil {
		return ids, err
	}
	ids, err = m.listSeats(ctx, p.Group, m.to.upgradedMembers)
	return nil, cmp.Or(err, m.to.remove(ctx, p.Group, ids))
}

// listSeats returns the member ids of a group on the destination, so that the caller can remove these members. While the switch attempt is
// running, the members should all be seats. But if this process has stalled for long, the attempt may be over, and clients may have taken
// the seats over. So after listing the members, listSeats reads the ledger to its end, and fails unless the attempt is still running.
func (m *Mover) listSeats(ctx context.Context, group string, list func(context.Context, string) ([]string, error)) ([]string, error) {
	ids, err := list(ctx, group)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	view, err := m.To.Notes.View.Sync(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	if st := view.ClientLocation(m.Attempt.Mirror); st.Attempt != m.Attempt.Number || !st.Moving {
		return nil, ledger.ErrOvertaken
	}
	return ids, nil
}

func (m *Mover) allGroups() map[string]*seatedGroup {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.groups)
}

func (m *Mover) seatsOf(group string) *seatedGroup {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.groups[group]
}

func (m *Mover) setSeats(group string, s *seatedGroup) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.groups[group] = s
}
