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

// Suppose that a wave's clients have been switched to the destination, and the mirror's other clients are still on the source. Clients on
// both clusters could then create the same topic, if its name matches no wave's patterns. So a front first reserves the name for its
// client's cluster, by storing a claim in the ledger. The front then reads the ledger to its end, and goes on only if the other cluster has
// no claim to the name.
//
// Of two competing fronts, at least the later one finds the other's claim. If each finds the other's claim, the claim for the destination
// is withdrawn.
//
// A claim is needed only until something permanent shows where the topic belongs. That is either the topic's existence on the source, or a
// ledger note that assigns the topic to the wave whose client created it.

const (
	// rivalWait is how long a front waits when it reserves a new topic's name for the source, and finds a competing reservation for the
	// destination. In this time, the competing reservation should either win or be withdrawn.
	rivalWait = time.Second
	// claimCacheTime is how long an instance reuses the result of reserving a new topic's name. The cache is needed because clients request
	// a missing topic several times a second.
	claimCacheTime = timing.TopicReservationTTL / 8
)

var errContested = errors.New("a client on the other cluster has just asked for a topic of that name")

// isUnassigned reports whether the mirror's configuration selects a topic that is not mirrored yet and belongs to no wave. Clients on
// either cluster might create such a topic, so its name may have to be reserved first.
func (h homes) isUnassigned(name string) bool {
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
		// The topic matches a wave's patterns, or belongs to a wave because one of the wave's clients created it.
		return false
	}
	return s.selects(sel.Mirror(), name)
}

// needsClaims reports whether clients on both clusters could currently create the same topic. The name of a new topic that belongs to no
// wave must then be reserved in the ledger first.
func (h homes) needsClaims() bool {
	s := h.s
	sel := s.Selection(h.mirror)
	m := s.Mirrors()[h.mirror]
	switch {
	case sel == nil || m == nil:
		// This instance doesn't know the mirror.
		return false
	case m.Peer != nil:
		// A second Lockstep runs in front of the source, and can't find out that a moved client has created a topic. So a topic that
		// matches no wave's patterns always belongs to the mirror itself. The clusters can't compete for its name, and no reservation is
		// needed.
		return false
	case !s.OnFirstCluster(sel.Mirror()):
		// The clients that belong to no wave have left the source too, so a topic that belongs to no wave is created on the destination.
		return false
	}
	// Clients can create a topic on both clusters only if some wave has left the source, or is leaving it.
	return slices.ContainsFunc(sel.Waves(), func(wave string) bool { return waves.Leaving(s.EffectiveState(wave)) })
}

// Birthplace returns which cluster a new topic would belong to. sure is false if the topic's name must first be reserved with Claim.
//
// A moved wave without topic patterns never adopts a new topic. Its clients, such as an admin console, write nothing themselves. So a topic
// that they create is meant for other clients, and belongs with the rest of the mirror.
func (h homes) Birthplace(name string) (_ waves.Home, sure bool) {
	sel := h.s.Selection(h.mirror)
	if sel == nil || !h.isUnassigned(name) {
		return h.Topic(name, [16]byte{}), true
	}
	home := h.homeOf(sel.Mirror())
	if h.s.OnFirstCluster(h.mirror) {
		return home, home.Moving || !h.needsClaims()
	}
	return home, !sel.Writes(h.mirror) || !h.needsClaims()
}

// Homeless implements [waves.Homes].
func (h homes) Homeless(name string) bool {
	if !h.isUnassigned(name) || !h.needsClaims() {
		return false
	}
	if first := h.s.Halves[sites.First]; first != nil {
		// With two sites, topics that clients write on the second cluster are mirrored back to the first. If the first cluster has such an
		// active copy, the topic already belongs to the second cluster.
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
	case !h.s.View.Fresh(): // Fail at once, because the client's other requests wait behind this request.
		return nil, errors.New("the destination's ledger can't be read")
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	c := &nameClaim{s: h.s, m: m, sel: sel, side: side, undecided: slices.Clone(topics), homes: map[string]waves.Home{}}
	switch {
	case unasked && !c.autoCreatesTopics(ctx):
		err = errors.New("the brokers create no topic on demand")
	case side == epoch.SideSource:
		err = c.claimForSource(ctx)
	case unasked:
		err = c.allowAutoCreate(ctx)
	default:
		err = c.claimForWave(ctx)
	}
	if err == nil && len(c.undecided) > 0 {
		err = errContested
	}
	return c.homes, err
}

// nameClaim is the state of one attempt to reserve the names of new topics for one cluster, so that clients can't create the same topic on
// both clusters. It tracks the topics that are still undecided, and the cluster that each decided topic belongs to.
type nameClaim struct {
	s         *Service
	m         *switchover.Mirror
	sel       *waves.Selection
	side      epoch.Side
	undecided []string
	homes     map[string]waves.Home
}

// assign decides which cluster some of the new topics belong to. It calls the function "has" for each topic in c.undecided. If the result
// is true, the topic gets the given mirror or wave and the given cluster, and leaves c.undecided. assign reports whether any topic did.
func (c *nameClaim) assign(mirror string, side epoch.Side, has func(topic string) bool) bool {
	before := len(c.undecided)
	c.undecided = slices.DeleteFunc(c.undecided, func(topic string) bool {
		if !has(topic) {
			return false
		}
		c.homes[topic] = waves.Home{Mirror: mirror, Side: side}
		return true
	})
	return len(c.undecided) < before
}

// assignAdopted checks whether the ledger has assigned any topic in c.undecided to a wave, because the wave's clients created it. Such a
// topic gets the cluster of that wave. assignAdopted reads the ledger directly, because the cached assignments in c.sel may be out of date.
func (c *nameClaim) assignAdopted() {
	for _, wave := range c.sel.Waves() {
		if c.assign(wave, c.s.EffectiveState(wave).Side, func(topic string) bool { return wavenote.HasAdopted(c.s.View, wave, topic) }) {
			c.s.SetRules()
		}
	}
}

// assignExisting looks for the topics in c.undecided on the source, and gives the source those that exist there. The exception is a topic
// that a wave's client has created, which gets that wave's cluster. With two sites, such a topic is mirrored back to the source, so it
// exists there as a mere copy.
func (c *nameClaim) assignExisting(ctx context.Context) error {
	onSource, err := ask.Topics(ctx, c.m.Source, c.undecided...)
	c.assignAdopted()
	if err == nil {
		err = onSource.TopicErr()
	}
	if err != nil {
		return fmt.Errorf("the source does not say whether it has the topic: %w", err)
	}
	c.assign(c.sel.Mirror(), epoch.SideSource, func(topic string) bool { return onSource.Topic(topic).Err == nil })
	return nil
}

// storeClaims reserves the topic names in c.undecided for c's cluster, by writing to the ledger. It skips the names that are reserved for
// the other cluster. If it has written anything, it then reads the ledger to its end. So the returned view shows every competing
// reservation that was written before these.
func (c *nameClaim) storeClaims(ctx context.Context) (own map[string]*ledger.Note, synced ledger.SyncedView, err error) {
	own = map[string]*ledger.Note{}
	rivals := c.rivalClaims(c.s.View)
	var notes []*ledger.Note
	for _, topic := range c.undecided {
		if !rivals[topic] && own[topic] == nil {
			own[topic] = wavenote.Claim(c.side, topic)
			notes = append(notes, own[topic])
		}
	}
	err = c.s.Writer.PutNotes(ctx, notes...)
	if err == nil && len(notes) > 0 {
		synced, err = c.s.View.Sync(ctx, time.Now())
	}
	return own, synced, err
}

func (c *nameClaim) rivalClaims(v *ledger.View) map[string]bool {
	return wavenote.Claimed(v, c.side.Other())
}

func (c *nameClaim) claimForSource(ctx context.Context) error {
	c.assignAdopted()
	c.assign(c.sel.Mirror(), c.side, func(topic string) bool { return c.s.isCached(claimCacheKey{won: topic}) })
	began := time.Now()
	own, synced, err := c.storeClaims(ctx)
	if err != nil || len(own) == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, rivalWait)
	defer cancel()
	c.s.View.Until(ctx, func() bool {
		// The names are now reserved for the source. Wait while one of them is reserved for the destination too. The winner's reservation
		// stays in the ledger, so if the destination's reservation disappears, it was withdrawn and the source has won.
		rivals := c.rivalClaims(synced.View())
		c.assignAdopted()
		c.assign(c.sel.Mirror(), c.side, func(topic string) bool {
			won := own[topic] != nil && !rivals[topic]
			if won {
				c.s.cacheResult(claimCacheKey{won: topic}, began)
			}
			return won
		})
		return !slices.ContainsFunc(c.undecided, func(topic string) bool { return own[topic] != nil })
	})
	return nil
}

func (c *nameClaim) claimForWave(ctx context.Context) error {
	if err := c.assignExisting(ctx); err != nil {
		return err
	}
	own, synced, err := c.storeClaims(ctx)
	if err != nil || len(own) == 0 {
		return err
	}
	rivals := c.rivalClaims(synced.View())
	c.assignAdopted()
	var notes []*ledger.Note
	for _, topic := range c.undecided {
		switch {
		case own[topic] == nil:
		case rivals[topic]:
			notes = append(notes, own[topic].Tombstone())
		default:
			notes = append(notes, wavenote.Adopt(c.m.Mirror, topic))
		}
	}
	defer c.assignAdopted()
	return c.s.Writer.PutNotes(ctx, notes...)
}

// allowAutoCreate handles a Metadata request that may create topics on the destination. The request must succeed, because a producer writes
// only after it has got a topic's partitions. But allowAutoCreate doesn't reserve the topics' names for the destination. The request could
// come from a consumer, which would then shut out the topic's producer on the source (W41).
func (c *nameClaim) allowAutoCreate(ctx context.Context) error {
	if err := c.assignExisting(ctx); err != nil {
		return err
	}
	rivals := c.rivalClaims(c.s.View)
	var notes []*ledger.Note
	for _, topic := range c.undecided {
		if !rivals[topic] && wavenote.UnwrittenNote.Find(c.s.View, topic) == nil {
			notes = append(notes, wavenote.UnwrittenNote.New(topic, time.Now().UTC()))
		}
	}
	if err := c.s.Writer.PutNotes(ctx, notes...); err != nil {
		return err
	}
	c.assign("", c.side, func(topic string) bool { return !rivals[topic] })
	return nil
}

// autoCreatesTopics reports whether the client's cluster may create a topic for a Metadata request. It returns false only if the brokers
// show auto.create.topics.enable=false.
func (c *nameClaim) autoCreatesTopics(ctx context.Context) bool {
	cl := c.m.Client(c.side)
	if c.s.isCached(claimCacheKey{noAutoCreate: cl}) {
		return false
	}
	creates := ask.BrokerSetting(ctx, cl, "auto.create.topics.enable") != "false"
	if !creates {
		c.s.cacheResult(claimCacheKey{noAutoCreate: cl}, time.Now())
	}
	return creates
}

// claimCacheKey is the key of a short-lived cache that is used when clients create topics. An entry says either that a topic's name is
// reserved for the source, or that a cluster doesn't create topics automatically. Exactly one field is set.
type claimCacheKey struct {
	won          string      // a topic's name that is reserved for the source
	noAutoCreate *kgo.Client // the client of a cluster that doesn't create topics automatically
}

func (s *Service) cacheResult(o claimCacheKey, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.claimCache[o] = at
}

func (s *Service) isCached(o claimCacheKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.claimCache[o]) < claimCacheTime
}

// expireClaims deletes expired reservations of topic names from the ledger. It measures a reservation's age from when this instance first
// read it, so the instances' clocks need not agree.
func (w *usagePublisher) expireClaims(ctx context.Context) error {
	s := w.s
	seen := map[string]time.Time{}
	s.mu.Lock()
	maps.DeleteFunc(s.claimCache, func(_ claimCacheKey, at time.Time) bool { return time.Since(at) >= claimCacheTime })
	s.mu.Unlock()
	var over []*ledger.Note
	for _, n := range slices.Concat(wavenote.Claims(s.View, epoch.SideSource), wavenote.Claims(s.View, epoch.SideDestination)) {
		seen[n.ID] = cmp.Or(w.claims[n.ID], time.Now())
		if time.Since(seen[n.ID]) >= timing.TopicReservationTTL {
			over = append(over, n.Tombstone())
		}
	}
	w.claims = seen
	return s.Writer.PutNotes(ctx, over...)
}
