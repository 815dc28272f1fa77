package routing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// While a wave has moved and its mirror has not, a topic that no wave names can be born on either cluster. So a front stores a
// claim, reads the ledger to its end, and goes on only if the other side has none. Of two rivals, at least the later one sees the
// other. If both do, the destination's gives way.
//
// A claim only bridges the time until there is a lasting fact: the topic on the source, or the note of its adoption.

const (
	// rivalWait is how long a claim of the source waits for one of the destination to win or to give way.
	rivalWait = time.Second
	// recall is how long an instance repeats an outcome, because clients ask for a missing topic several times a second.
	recall = timing.ClaimLife / 8
)

var errContested = errors.New("a client on the other cluster has just asked for a topic of that name")

// unnamed reports whether the mirror would copy a topic that is not in the ledger yet, and belongs to no wave. Nothing says then on which
// cluster it is to be created.
func (h homes) unnamed(name string) bool {
	s := h.s
	sel := s.Selection(h.mirror)
	switch {
	case sel == nil:
		// This instance doesn't know the mirror.
		return false
	case s.View.HasTopic(name):
		// The topic is mirrored already, and the ledger says by which mirror or wave.
		return false
	case sel.OfTopic(name) != sel.Mirror():
		// A wave's patterns name the topic, or the wave has adopted it because one of its clients created it.
		return false
	}
	return s.selects(sel.Mirror(), name)
}

// contested reports whether such topics must be claimed, because clients on both clusters could create the same one.
func (h homes) contested() bool {
	s := h.s
	sel := s.Selection(h.mirror)
	m := s.Mirrors()[h.mirror]
	switch {
	case sel == nil || m == nil:
		// This instance doesn't know the mirror.
		return false
	case m.Peer != nil:
		// A second Lockstep runs in front of the source, and would not hear that a wave has adopted a topic. So such topics always belong
		// to the mirror.
		return false
	case !s.OnFirstCluster(sel.Mirror()):
		// The clients that belong to no wave have left the source too, so such topics live with them on the destination.
		return false
	}
	// Clients can create a topic on both clusters only if some wave has left the source, or is leaving it.
	return slices.ContainsFunc(sel.Waves(), func(wave string) bool { return waves.Leaving(s.EffectiveState(wave)) })
}

// Birthplace lets a moved wave without topics create none, because a console creates topics for others.
func (h homes) Birthplace(name string) (_ waves.Home, sure bool) {
	sel := h.s.Selection(h.mirror)
	if sel == nil || !h.unnamed(name) {
		return h.Topic(name, [16]byte{}), true
	}
	home := h.of(sel.Mirror())
	if h.s.OnFirstCluster(h.mirror) {
		return home, home.Moving || !h.contested()
	}
	return home, !sel.Writes(h.mirror) || !h.contested()
}

// Homeless implements [waves.Homes].
func (h homes) Homeless(name string) bool {
	if !h.unnamed(name) || !h.contested() {
		return false
	}
	if first := h.s.Halves[sites.First]; first != nil { // a topic that is copied to the source lives here, however it was created
		p := first.View.Partition(name, 0)
		return p == nil || p.Record == nil || !p.Record.State.Active()
	}
	return true
}

// Claim implements [waves.Homes].
func (h homes) Claim(ctx context.Context, side epoch.Side, topics []string, unasked bool) (map[string]waves.Home, error) {
	m, err := h.s.Mirror(h.mirror)
	sel := h.s.Selection(h.mirror)
	switch {
	case err != nil:
		return nil, err
	case sel == nil || h.s.EffectiveState(h.mirror).Side != side:
		return nil, errors.New("the client is being switched")
	case !h.s.View.Fresh(): // the client's other requests wait behind this one
		return nil, errors.New("the destination's ledger can't be read")
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	c := &claim{s: h.s, m: m, sel: sel, side: side, open: slices.Clone(topics), homes: map[string]waves.Home{}}
	switch {
	case unasked && !c.createsUnasked(ctx):
		err = errors.New("the brokers create no topic on demand")
	case side == epoch.SideSource:
		err = c.forSource(ctx)
	case unasked:
		err = c.forNobody(ctx)
	default:
		err = c.forWave(ctx)
	}
	if err == nil && len(c.open) > 0 {
		err = errContested
	}
	return c.homes, err
}

// claim is one call of [homes.Claim].
type claim struct {
	s     *Service
	m     *switchover.Mirror
	sel   *waves.Selection
	side  epoch.Side
	open  []string
	homes map[string]waves.Home
}

// give decides some of the open topics for a mirror or a wave, and reports whether there were any.
func (c *claim) give(mirror string, side epoch.Side, has func(topic string) bool) bool {
	before := len(c.open)
	c.open = slices.DeleteFunc(c.open, func(topic string) bool {
		if !has(topic) {
			return false
		}
		c.homes[topic] = waves.Home{Mirror: mirror, Side: side}
		return true
	})
	return len(c.open) < before
}

// heedAdoptions reads the notes themselves, because the selection may lag behind them.
func (c *claim) heedAdoptions() {
	for _, wave := range c.sel.Waves() {
		if c.give(wave, c.s.EffectiveState(wave).Side, func(topic string) bool { return wavenote.HasAdopted(c.s.View, wave, topic) }) {
			c.s.SetRules()
		}
	}
}

// heedSource leaves a topic where it is. Adoptions come first, because at two sites the source gets copies of those topics.
func (c *claim) heedSource(ctx context.Context) error {
	there, err := ask.Topics(ctx, c.m.Source, c.open...)
	c.heedAdoptions()
	if err == nil {
		err = there.Unsure()
	}
	if err != nil {
		return fmt.Errorf("the source does not say whether it has the topic: %w", err)
	}
	c.give(c.sel.Mirror(), epoch.SideSource, func(topic string) bool { return there.Topic(topic).Err == nil })
	return nil
}

// stake stores a claim for each open topic that has no rival yet. If it has stored any, now has all earlier claims.
func (c *claim) stake(ctx context.Context) (own map[string]*ledger.Note, now ledger.SyncedView, err error) {
	own = map[string]*ledger.Note{}
	rivals := c.rivals(c.s.View)
	var notes []*ledger.Note
	for _, topic := range c.open {
		if !rivals[topic] && own[topic] == nil {
			own[topic] = wavenote.Claim(c.side, topic)
			notes = append(notes, own[topic])
		}
	}
	err = c.s.Writer.PutNotes(ctx, notes...)
	if err == nil && len(notes) > 0 {
		now, err = c.s.View.Sync(ctx, time.Now())
	}
	return own, now, err
}

func (c *claim) rivals(v *ledger.View) map[string]bool { return wavenote.Claimed(v, c.side.Other()) }

func (c *claim) forSource(ctx context.Context) error {
	c.heedAdoptions()
	c.give(c.sel.Mirror(), c.side, func(topic string) bool { return c.s.recalls(outcome{won: topic}) })
	began := time.Now()
	own, now, err := c.stake(ctx)
	if err != nil || len(own) == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, rivalWait)
	defer cancel()
	c.s.View.Until(ctx, func() bool {
		rivals := c.rivals(now.View()) // a winner's claim stays, so one that is gone has given way
		c.heedAdoptions()
		c.give(c.sel.Mirror(), c.side, func(topic string) bool {
			won := own[topic] != nil && !rivals[topic]
			if won {
				c.s.remember(outcome{won: topic}, began)
			}
			return won
		})
		return !slices.ContainsFunc(c.open, func(topic string) bool { return own[topic] != nil })
	})
	return nil
}

func (c *claim) forWave(ctx context.Context) error {
	if err := c.heedSource(ctx); err != nil {
		return err
	}
	own, now, err := c.stake(ctx)
	if err != nil || len(own) == 0 {
		return err
	}
	rivals := c.rivals(now.View())
	c.heedAdoptions()
	var notes []*ledger.Note
	for _, topic := range c.open {
		switch {
		case own[topic] == nil:
		case rivals[topic]:
			notes = append(notes, own[topic].Tombstone())
		default:
			notes = append(notes, wavenote.Adopt(c.m.Mirror, topic))
		}
	}
	defer c.heedAdoptions()
	return c.s.Writer.PutNotes(ctx, notes...)
}

// forNobody lets the destination create topics without a home. A producer writes only once it has seen partitions, and until then
// its Metadata request looks like a reader's.
func (c *claim) forNobody(ctx context.Context) error {
	if err := c.heedSource(ctx); err != nil {
		return err
	}
	rivals := c.rivals(c.s.View)
	var notes []*ledger.Note
	for _, topic := range c.open {
		if !rivals[topic] && wavenote.UnwrittenNote.Find(c.s.View, topic) == nil {
			notes = append(notes, wavenote.UnwrittenNote.New(topic, time.Now().UTC()))
		}
	}
	if err := c.s.Writer.PutNotes(ctx, notes...); err != nil {
		return err
	}
	c.give("", c.side, func(topic string) bool { return !rivals[topic] })
	return nil
}

// createsUnasked is true unless the client's cluster says that it creates no topic for a Metadata request.
func (c *claim) createsUnasked(ctx context.Context) bool {
	cl := c.m.Client(c.side)
	if c.s.recalls(outcome{createsNone: cl}) {
		return false
	}
	creates := ask.BrokerSetting(ctx, cl, "auto.create.topics.enable") != "false"
	if !creates {
		c.s.remember(outcome{createsNone: cl}, time.Now())
	}
	return creates
}

// outcome is something that an instance need not find out again for a while. One of its fields is set.
type outcome struct {
	won         string      // the source has won this name
	createsNone *kgo.Client // this cluster creates no topic on demand
}

func (s *Service) remember(o outcome, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.outcomes[o] = at
}

func (s *Service) recalls(o outcome) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.outcomes[o]) < recall
}

// endClaims removes the claims that this instance has seen for their whole life, so no two clocks need to agree.
func (w *watcher) endClaims(ctx context.Context) error {
	s := w.s
	seen := map[string]time.Time{}
	s.mu.Lock()
	maps.DeleteFunc(s.outcomes, func(_ outcome, at time.Time) bool { return time.Since(at) >= recall })
	s.mu.Unlock()
	var over []*ledger.Note
	for _, n := range slices.Concat(wavenote.Claims(s.View, epoch.SideSource), wavenote.Claims(s.View, epoch.SideDestination)) {
		seen[n.ID] = cmp.Or(w.claims[n.ID], time.Now())
		if time.Since(seen[n.ID]) >= timing.ClaimLife {
			over = append(over, n.Tombstone())
		}
	}
	w.claims = seen
	return s.Writer.PutNotes(ctx, over...)
}
