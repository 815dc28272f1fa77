package cutover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Front stands for this instance's front listeners of one mirror. They start shut.
type Front interface {
	// Open passes requests on to a side, and moves the clients if they were on the other one.
	Open(side epoch.Side, raise int32)
	// HoldTransactions lets no transaction begin until the next Open. It returns when none that passed earlier still can.
	HoldTransactions(ctx context.Context)
	// Fence shuts the front. It returns nil when the brokers have handled all that was passed on.
	Fence(ctx context.Context) error
	// Drop closes the connections to brokers that have not answered a fence.
	Drop()
	// Clients says what clients have seen since the last fence began.
	Clients() Clients
	// SetRules says what the front refuses on the source. It doesn't block, and the rules may be nil.
	SetRules(*waves.Rules)
	// Settle returns nil when the source has handled the writes that passed before the call.
	Settle(ctx context.Context) error
}

const (
	// lostAnswers is how long a fence waits for the answers of a source that counts as lost.
	lostAnswers = 200 * time.Millisecond
	// askLimit bounds a question or a ledger write that is tried again anyway.
	askLimit = 5 * time.Second
)

// member puts one mirror's state into effect on this instance.
type member struct {
	s      *Service
	mirror string
	front  Front // nil if this instance has none
	fenced bool
}

func (m *member) run(ctx context.Context) {
	if m.register(ctx); m.begin(ctx) && m.front != nil {
		m.s.meetSiblings(ctx, m.mirror)
	}
	m.s.eachState(ctx, m.mirror, func(ctx context.Context, st ledger.Switch) {
		if st.Err != nil {
			m.s.o.Logger.Error("the switch's state can't be read, so the front stays shut: run the release that wrote it", "mirror", m.mirror, "err", st.Err)
		} else {
			m.s.o.Logger.Info("switch", "mirror", m.mirror, "state", st.State(), "attempt", st.Attempt, "clients_on", st.Side.String())
		}
		provable, renewed := m.s.provable(m.mirror, st), time.Time{}
		for ctx.Err() == nil {
			err := m.s.dropProofs(ctx, m.mirror, provable)
			if err == nil {
				break
			}
			m.s.o.Logger.Error("this instance takes no part in the switch until a file can be removed", "mirror", m.mirror, "err", err)
			backoff.Sleep(ctx, askLimit)
		}
		m.s.setRules()
		ack := m.enter(ctx, st)
		for open := st.Passes(true); ctx.Err() == nil; backoff.Sleep(ctx, retryPause) {
			if provable && time.Since(renewed) > proofRenewal {
				m.s.prove(ctx, m.mirror, st.Raise)
				renewed = time.Now()
			}
			// Comparing with the ledger also mends a note that a late write has replaced.
			if st.Step != epoch.SwitchHeld && m.s.o.View.Members(m.mirror)[m.s.o.ID] != ack {
				_ = m.store(ctx, ack) // the next round tries again
			}
			if now := st.Passes(m.s.o.View.Fresh()); now != open && m.front != nil && ctx.Err() == nil {
				if open = now; open {
					m.open(ctx, st)
				} else {
					m.s.setOpen(m.mirror, false)
					_ = shutFront(ctx, m.front)
				}
			}
		}
	})
}

// register announces a front before it opens. An attempt that missed the note was stored before it, so this instance
// has seen that attempt when it has read the note back (W6).
func (m *member) register(ctx context.Context) {
	view := m.s.o.View
	// `lockstep forget` finds only instances that have an entry.
	until(ctx, view.Changed, func() bool {
		return slices.ContainsFunc(view.Instances(), func(i *ledger.Instance) bool { return i.ID == m.s.o.ID })
	})
	for m.front != nil {
		err := m.store(ctx, ledger.Member{Front: true})
		if err == nil || !backoff.Sleep(ctx, retryPause) {
			return
		}
		m.s.o.Logger.Warn("the front stays shut until it is registered in the ledger", "mirror", m.mirror, "err", err)
	}
}

func (m *member) store(ctx context.Context, ack ledger.Member) error {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	return m.s.o.Writer.PutMember(ctx, m.mirror, m.s.o.ID, ack)
}

// enter puts a state into effect and returns its acknowledgement.
func (m *member) enter(ctx context.Context, st ledger.Switch) ledger.Member {
	var seen Clients
	var err error
	if st.Step == epoch.SwitchArmed && st.Side == epoch.SideSource && !st.Lost && !m.fenced {
		m.s.readAhead(ctx, m.mirror)
	}
	switch {
	case !st.Passes(true):
		m.fenced = true
		err = m.fence(ctx, st)
	case m.front == nil:
		m.fenced = false
	default:
		if m.fenced && st.Side == epoch.SideDestination {
			m.s.awaitStopped(ctx, m.mirror)
		}
		m.open(ctx, st)
		if m.fenced {
			seen = m.front.Clients()
		}
		m.fenced = false
		if st.Step == epoch.SwitchArmed && st.Peer && st.Side == epoch.SideDestination {
			err = m.s.leadsToPeer(ctx, m.mirror) // each instance has a configuration of its own
		}
	}
	return acknowledgement(st.Seq, m.front != nil, seen, err)
}

func (m *member) fence(ctx context.Context, st ledger.Switch) error {
	if m.front != nil {
		m.s.setOpen(m.mirror, false)
		if st.Lost {
			abandonFront(ctx, m.front)
		} else if err := m.front.Fence(ctx); err != nil {
			return err
		}
	}
	if st.Lost {
		return nil
	}
	if err := m.s.closeSource(ctx, m.mirror, st); err != nil {
		return err
	}
	return m.s.o.Drain(ctx)
}

// abandonFront shuts a front whose cluster may never answer.
func abandonFront(ctx context.Context, f Front) {
	if shutFront(ctx, f) != nil {
		f.Drop()
	}
}

// shutFront fails if writes are still unanswered after a moment. The front is shut either way.
func shutFront(ctx context.Context, f Front) error {
	ctx, cancel := context.WithTimeout(ctx, lostAnswers)
	defer cancel()
	return f.Fence(ctx)
}

func (m *member) open(ctx context.Context, st ledger.Switch) {
	m.s.setOpen(m.mirror, true)
	openFront(ctx, m.front, st.Side, st.Raise, st.Step == epoch.SwitchArmed && !st.Lost)
}

func openFront(ctx context.Context, f Front, side epoch.Side, raise int32, armed bool) {
	if f.Open(side, raise); armed {
		// A transaction that begins later than that is found behind the fence.
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		f.HoldTransactions(ctx)
	}
}

func acknowledgement(seq int64, front bool, c Clients, err error) ledger.Member {
	ack := ledger.Member{Seq: seq, Front: front, Connections: c.Connections, Moved: c.Moved, Unread: c.Unread, WaitMillis: c.LongestWaitMillis}
	if err != nil {
		ack.Error = err.Error()
	}
	return ack
}

// awaitStopped gives the view a moment to read the partitions' records, which lie in other ledger partitions than the
// decision. Clients that came earlier would have to retry.
func (s *Service) awaitStopped(ctx context.Context, mirror string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	until(ctx, s.o.View.Changed, func() bool {
		return !slices.ContainsFunc(s.partitions(mirror), func(p *ledger.Partition) bool { return !stopped(p) })
	})
}

// awaited returns the instances that must acknowledge: every front, however long it has been silent, and the instances
// that may still pass writes on. A switch from a lost source needs only the fronts.
func (s *Service) awaited(mirror string, lost bool) map[string]ledger.Member {
	members := s.o.View.Members(mirror)
	out := map[string]ledger.Member{}
	for id, m := range members {
		if m.Front {
			out[id] = m
		}
	}
	for _, i := range s.o.View.Instances() {
		if !lost && time.Since(i.Lease) < ledger.RequestTimeout {
			out[i.ID] = members[i.ID]
		}
	}
	if !lost {
		s.awaitSiblings(mirror, members, out)
	}
	return out
}

// acknowledged waits until every instance has put st into effect.
func (s *Service) acknowledged(ctx context.Context, mirror string, st ledger.Switch) (err error) {
	until(ctx, s.o.View.SwitchChanged, func() bool {
		var silent []string
		all := s.awaited(mirror, st.Lost)
		for _, id := range slices.Sorted(maps.Keys(all)) {
			if m := all[id]; m.Seq < st.Seq {
				silent = append(silent, id)
			} else if m.Error != "" {
				err = fmt.Errorf("instance %s can't take part: %s", id, m.Error)
				return true
			}
		}
		switch {
		case len(silent) == 0:
			err = nil
		case st.Step == epoch.SwitchArmed:
			err = fmt.Errorf("instance %s did not answer: upgrade it if it runs an earlier release, or run %s if it is gone for good", some(silent), problem.Hint("forget", silent[0]))
		default:
			err = fmt.Errorf("instance %s could not hold its clients back: it is cut off, or a broker has not answered its clients", some(silent))
		}
		return err == nil
	})
	return err
}
