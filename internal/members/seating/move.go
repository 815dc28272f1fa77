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

// groupLimit bounds the time for the seats of one group, and countLimit the part of it that raises their generation.
const groupLimit, countLimit = 30 * time.Second, time.Second

// Cluster is the one that gets the seats.
type Cluster struct {
	Client *kgo.Client
	Book   seatnote.Book
	Writer *ledger.Writer
}

// Options describe a [Move]. All are required.
type Options struct {
	Attempt seatnote.Attempt
	From    Source
	To      Cluster
	Dialer  *kconn.Dialer // for To
}

// Move has the seats of one attempt. Only [Move.Keep], [Move.Look] and [Move.Commit] may run beside other methods.
type Move struct {
	Options
	to *coordinators

	heard   seats.Heard
	partial bool                 // a front has heard more members than it can tell
	owners  map[string]string    // of the partitions, before the first seat was made; see [Move.mayCommitLate]
	beaten  map[string]time.Time // when each seat last had a heartbeat; keep owns it

	mu     sync.Mutex
	noted  map[string]*seated // the groups that have a note; nil while they have no seats
	failed map[string]error   // why a group gets none

	doubt atomic.Bool // a commit of [Move.Commit] has had no answer
}

// New returns a move that has made no seats yet. It must be closed.
func New(o Options) *Move {
	return &Move{
		Options: o, heard: seats.Heard{}, beaten: map[string]time.Time{}, noted: map[string]*seated{}, failed: map[string]error{},
		to: &coordinators{client: o.To.Client, dialer: o.Dialer, of: map[string]string{}, idle: map[string][]*kconn.Conn{}},
	}
}

// Close closes the connections. The seats stay.
func (m *Move) Close() { m.to.close("") }

// Hear takes in a front's answer.
func (m *Move) Hear(h ledger.MemberReport) error {
	all, err := h.UnpackMembers()
	m.heard.Add(all...)
	m.partial = m.partial || h.Partial
	return err
}

// Look has the running groups of both clusters.
type Look struct {
	from []groupmove.Group
	to   map[string]groupmove.Group
}

// Any reports whether a group that moves could get seats.
func (l *Look) Any(moves func(group string) bool) bool {
	return slices.ContainsFunc(l.from, func(g groupmove.Group) bool { return seatable(g) && moves(g.Name) })
}

// Look describes the groups.
func (m *Move) Look(ctx context.Context) (*Look, error) {
	l := &Look{to: map[string]groupmove.Group{}}
	return l, persist(ctx, func(ctx context.Context) (err error) {
		l.from, err = groupmove.ActiveGroups(ctx, m.From.Client, ofClients)
		if err != nil || len(l.from) == 0 {
			return err
		}
		there, err := groupmove.ActiveGroups(ctx, m.To.Client, func(name string) bool { return groupmove.ContainsGroup(l.from, name) })
		clear(l.to)
		for _, g := range there {
			l.to[g.Name] = g
		}
		return err
	})
}

func persist(ctx context.Context, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	return ask.Persist(ctx, func() error { return try(ctx) })
}

// Prepare makes the seats while the clients still work. fresh says that it has taken up more groups, so others may have started
// meanwhile. unheard says that one may get seats when its members next send a heartbeat.
func (m *Move) Prepare(ctx context.Context, l *Look, moves func(group string) bool, until time.Time) (fresh, unheard bool, err error) {
	if m.owners == nil {
		m.owners, err = m.readOwners(ctx)
		if err != nil {
			return false, false, err
		}
	}
	plans, unheard := m.plan(l, moves)
	for name := range plans {
		fresh = fresh || m.seatsOf(name) == nil
	}
	return fresh, unheard, m.apply(ctx, l, plans, pass{until: until})
}

// Finish runs behind the fence, after the last offsets have been copied. It follows the changes since Prepare, so l must be from
// behind the fence too. With unsure, the attempt has not waited for every copy.
func (m *Move) Finish(ctx context.Context, l *Look, moves func(group string) bool, until time.Time, unsure bool) error {
	// The mirror commits copied offsets in a seat's name. If such a commit may still be on its way, it could overwrite a later one of the
	// moved client. All seats are then replaced, so that the coordinator refuses it (W43).
	anew := unsure || (len(m.all()) > 0 && m.mayCommitLate(ctx))
	x := pass{until: until, sealed: true, anew: anew}
	plans, _ := m.plan(l, moves)
	if err := m.apply(ctx, l, plans, x); err != nil {
		return err
	}
	if err := m.upgradeAll(ctx); err != nil {
		return err
	}
	return m.eachSeated(ctx, func(p *seats.Plan) bool { return p.Rebalancing }, func(s *seated) error {
		return persist(ctx, func(ctx context.Context) error { return m.to.remove(ctx, s.plan.Group, s.ids[len(s.ids)-1:]) })
	})
}

// eachSeated calls f for some of the groups that have seats.
func (m *Move) eachSeated(ctx context.Context, selects func(*seats.Plan) bool, f func(*seated) error) error {
	all := newCrew()
	for name, s := range m.all() {
		if s != nil && selects(s.plan) {
			all.start(ctx, name, s.plan, func() error { return f(s) })
		}
	}
	return all.wait(ctx)
}

var errOccupied = errors.New("the other cluster has members of the same group")

// plan returns the plans for the groups that are to have seats, and notes why the others have none.
func (m *Move) plan(l *Look, moves func(group string) bool) (_ map[string]*seats.Plan, unheard bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	plans := map[string]*seats.Plan{}
	// Some failures end by themselves, so they are forgotten and the group is tried again. The other cluster's members may have left
	// (errOccupied), a front may have seen a heartbeat (ErrUnheard), or a rebalance may be over (the other two).
	maps.DeleteFunc(m.failed, func(_ string, err error) bool {
		return errors.Is(err, errOccupied) || errors.Is(err, seats.ErrUnheard) ||
			errors.Is(err, seats.ErrUnsettled) || errors.Is(err, seats.ErrRevoking)
	})
	for _, g := range l.from {
		if !seatable(g) || !moves(g.Name) || m.failed[g.Name] != nil {
			continue
		}
		own := cmp.Or(m.noted[g.Name], &seated{})
		p, err := m.planOf(g, own.plan)
		switch {
		case err != nil:
			m.failed[g.Name] = err
			if m.From.matters(g) {
				unheard = true
			}
		case m.From.occupied(l.to[g.Name], own.ids) && (own.plan != nil || !m.To.Book.Vacant(g.Name)):
			m.failed[g.Name] = errOccupied
		default:
			plans[g.Name] = p
		}
	}
	return plans, unheard
}

func (m *Move) planOf(g groupmove.Group, earlier *seats.Plan) (*seats.Plan, error) {
	stored := m.From.Book.Timeouts(g.Name)
	came := m.From.Book.Chart(g.Name)
	if g.Kind == groupmove.Consumer {
		return seats.NewConsumerPlan(g.Consumer, m.heard, stored, came, earlier)
	}
	return seats.NewPlan(g.Classic, m.heard, stored, came, earlier)
}

// pass says how the seats follow the plans.
type pass struct {
	until  time.Time // a group that is not done by then gets no seats
	sealed bool      // see [seatnote.Group]
	anew   bool      // no seat may stay
}

// apply gives the groups the seats of their plans, and takes them from all others.
func (m *Move) apply(ctx context.Context, l *Look, plans map[string]*seats.Plan, x pass) error {
	if err := m.reserve(ctx, plans); err != nil {
		return fmt.Errorf("store the groups in the ledger: %w", err)
	}
	timely, cancel := context.WithDeadline(ctx, x.until)
	defer cancel()
	all := newCrew()
	for name, s := range m.all() {
		p, there := plans[name], l.to[name]
		// A client takes over its seat's partitions, so seats that no longer match the group must be replaced or removed.
		if x.anew || !s.serves(p, there) {
			all.start(ctx, name, p, func() error { return m.follow(ctx, timely, name, p, x) })
		}
	}
	return all.wait(ctx)
}

// serves reports whether a group's seats can stay. p describes the seats that the group needs now, or is nil if it is to have none. there
// is the group as its new coordinator describes it. s may be nil.
func (s *seated) serves(p *seats.Plan, there groupmove.Group) bool {
	switch {
	case s == nil:
		return false // The group has no seats yet.
	case !s.plan.Equal(p):
		return false // The group has changed on the cluster that it leaves, or is to have no seats any more.
	}

	// The seats can stay unless the new coordinator has removed one, taken in another member, or begun a rebalance.
	return seats.Stable(there.Classic) && len(there.Members) == len(s.ids)
}

// reserve gives the new groups a note, in place of those of earlier attempts.
func (m *Move) reserve(ctx context.Context, plans map[string]*seats.Plan) error {
	notes := []*ledger.Note{seatnote.VacantNote.New(m.Attempt.ID(), m.Attempt)}
	noted := m.all()
	var fresh []string
	for name := range plans {
		if _, has := noted[name]; has {
			continue
		}
		for _, n := range seatnote.Of(name).All(m.To.Book.View) {
			notes = append(notes, n.Tombstone())
		}
		fresh = append(fresh, name)
		notes = append(notes, m.note(name).Note())
		m.set(name, nil)
	}
	if len(fresh) == 0 {
		return nil
	}
	_ = m.to.find(ctx, fresh...) // it only saves a question for each
	return m.To.Writer.PutNotes(ctx, notes...)
}

func (m *Move) note(group string) seatnote.Group {
	return seatnote.Group{Attempt: m.Attempt, Name: group, At: time.Now().UTC()}
}

// follow gives a group the seats of a plan, which may be nil. If that fails before timely ends, the group is left without any.
func (m *Move) follow(ctx, timely context.Context, name string, p *seats.Plan, x pass) error {
	if x.sealed && m.Has(name) { // replacing seats takes only moments, so a lack of time rather ends the attempt
		timely = ctx
	}
	var failure error
	if p != nil {
		var s *seated
		s, failure = m.build(timely, p, x)
		if failure == nil {
			g := m.note(name)
			g.Chart = p.Chart(s.ids, s.generation)
			g.Sealed = x.sealed
			if n := g.Note(); len(n.Value) <= ledger.MaxNoteBytes {
				m.set(name, s)
				return m.To.Writer.PutNotes(ctx, n)
			}
			failure = errors.New("they are too many for the ledger")
		}
	}
	if ctx.Err() != nil {
		return errLate
	}
	if s := m.seatsOf(name); p == nil && s != nil {
		return m.unseat(ctx, name, s.ids, nil)
	}
	return m.unseat(ctx, name, nil, failure) // a seat that was still joining has not told its id
}

// unseat removes a group's note and seats, which it looks up if their ids are nil. failure may be nil.
func (m *Move) unseat(ctx context.Context, name string, ids []string, failure error) error {
	err := persist(ctx, func(ctx context.Context) (err error) {
		if ids == nil {
			ids, err = m.ownMembers(ctx, name, m.to.members)
		}
		return cmp.Or(err, m.to.remove(ctx, name, ids))
	})
	if err != nil && !refused(err) { // without the right to remove seats, there was none to make them
		return err
	}
	m.mu.Lock()
	delete(m.noted, name)
	if failure != nil {
		m.failed[name] = failure
	}
	m.mu.Unlock()
	return m.To.Writer.PutNotes(ctx, m.note(name).Note().Tombstone())
}

var errLate = errors.New("the other cluster did not take the members in time")

// build tries until the coordinator refuses the seats.
func (m *Move) build(ctx context.Context, p *seats.Plan, x pass) (s *seated, _ error) {
	ctx, cancel := context.WithTimeout(ctx, groupLimit)
	defer cancel()
	counting := countLimit
	if x.sealed { // clients wait, and a group that has had seats is nearly there
		counting /= 20
	}
	for pauses := backoff.New(switchover.QuickPause, switchover.RetryPause); ctx.Err() == nil; pauses.Sleep(ctx) {
		old, err := m.formerSeats(ctx, p)
		if err == nil {
			s, err = m.to.seat(ctx, p, old, counting)
		}
		if err == nil {
			return s, nil
		}
		if why := forGood(err); why != nil {
			return nil, why
		}
	}
	return nil, errLate
}

// formerSeats returns the members that the seats of a plan replace. It removes those of the consumer protocol at once, because a
// group takes no classic leader beside them.
func (m *Move) formerSeats(ctx context.Context, p *seats.Plan) ([]string, error) {
	ids, err := m.ownMembers(ctx, p.Group, m.to.members)
	if err != nil || len(ids) > 0 || p.Upgrade == nil {
		return ids, err
	}
	ids, err = m.ownMembers(ctx, p.Group, m.to.upgradedMembers)
	return nil, cmp.Or(err, m.to.remove(ctx, p.Group, ids))
}

// ownMembers returns the members of a group that has a note. This instance may have been frozen for long enough that they are
// clients by now, so the ledger must say afterwards that the attempt still runs.
func (m *Move) ownMembers(ctx context.Context, group string, list func(context.Context, string) ([]string, error)) ([]string, error) {
	ids, err := list(ctx, group)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	view, err := m.To.Book.View.Sync(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	if st := view.ClientLocation(m.Attempt.Mirror); st.Attempt != m.Attempt.Number || !st.Moving {
		return nil, ledger.ErrOvertaken
	}
	return ids, nil
}

func (m *Move) all() map[string]*seated {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.noted)
}

func (m *Move) seatsOf(group string) *seated {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.noted[group]
}

func (m *Move) set(group string, s *seated) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.noted[group] = s
}
