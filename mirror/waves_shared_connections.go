package mirror

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/coalesce"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// common is what a mirror shares with its waves, so that a wave costs neither connections nor many requests. Their engines share
// further connections ([engine.Options].Beside).
type common struct {
	parts   []*source      // the mirror and its waves
	client  *kgo.Client    // of the source
	clients *conns.Clients // that one, and one for protected partitions
	chores  *kgo.Client    // see [source.forChores]; it is client if there are no waves
	poll    *poller
	listing coalesce.Recent[topicList]
	// sourceTopics has the newest answer of listing, or of watchTopics.
	sourceTopics sourceTopics
	led          sourceLedger
	theirs       atomic.Pointer[follower]
	groupIO      *groups.Common // nil if groups are not synced

	groupConfigsTurn, quotasTurn turn.Turn // see [entitySync]
}

// commonOf returns that of a mirror or a wave. It makes it for the first of them.
func (m *Manager) commonOf(o MirrorOptions) (*common, error) {
	for _, s := range m.sources {
		if o.Waves != nil && s.o.Waves != nil && s.o.Waves.Mirror() == o.Waves.Mirror() {
			return s.common, nil
		}
	}
	client, err := transit.NewClient(o.Source.Client...)
	if err != nil {
		return nil, fmt.Errorf("client for the source: %w", err)
	}
	c := &common{
		client: client, clients: conns.NewClients(client, o.Source.Client), chores: client, led: sourceLedger{turn: make(chan struct{}, 1)},
		poll: newPoller(client, func(err error) { m.log.Warn("source metadata not refreshed", "mirror", o.Name, "err", err) }),
	}
	m.commons = append(m.commons, c)
	cut := len(o.Waves.Waves()) > 0
	if cut {
		chores, err := transit.NewClient(o.Source.Client...)
		if err != nil {
			return nil, fmt.Errorf("second client for the source: %w", err)
		}
		c.chores = chores
	}
	if o.Groups != nil {
		c.groupIO, err = groups.NewCommon(o.Source.Client, m.opts.Destination.Client, cut)
		if err != nil {
			return nil, fmt.Errorf("clients for groups: %w", err)
		}
	}
	return c, nil
}

// add takes in a mirror or a wave that has its engine.
func (c *common) add(s *source) {
	c.parts = append(c.parts, s)
	c.poll.readers = append(c.poll.readers, &reader{
		topics: s.topics.Names, urgent: s.activeTopics, failed: s.reached,
		set: func(now *engine.Cluster) {
			s.reached(nil)
			s.engine.SetSource(now)
			s.topics.Notice(listing(now))
		},
		others: func(now *engine.Cluster) {
			if s.engine.SourceMetadata() != nil { // the common fetchers must not get outdated addresses from it
				s.engine.SetSource(now)
			}
		},
	})
}

// trimEvery is how long the pools of waves keep a connection that nobody needs, at least.
const trimEvery = 20 * time.Second

// run does until ctx ends what is done once for the mirror and all its waves.
func (c *common) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	first := c.parts[0]
	var beside []*engine.Engine
	for _, s := range c.parts[1:] {
		beside = append(beside, s.engine)
	}
	wg.Go(func() { first.engine.WatchDirect(ctx, first.o.Refresh, beside...) })
	wg.Go(func() { c.poll.run(ctx) })
	wg.Go(func() { c.watchTopics(ctx) })
	wg.Go(func() { c.watchHidden(ctx, first.o.Refresh) })
	wg.Go(func() { c.followLimits(ctx) })
	if len(beside) > 0 { // the waves' look-ups don't take turns, so their start leaves many connections in the pools
		wg.Go(func() {
			for backoff.Sleep(ctx, trimEvery) {
				first.engine.SourcePool().Trim()
				first.engine.DestPool().Trim()
			}
		})
	}
	if c.groupIO != nil {
		wg.Go(func() { c.groupIO.Run(ctx) })
	}
	c.followWaves(ctx)
}

func (c *common) close() {
	c.client.Close()
	if c.chores != c.client {
		c.chores.Close()
	}
	c.clients.Close()
	for _, s := range c.parts {
		s.engine.SourcePool().Close()
	}
	if c.groupIO != nil {
		c.groupIO.Close()
	}
}

// switching reports whether a switch waits for the mirror's copies, or is about to.
func (s *source) switching() bool {
	st := s.m.opts.View.Switch(s.o.Name)
	return st.Side == epoch.SideSource && !st.Settled() && !st.Lost
}

// forChores returns the client for questions about all of a mirror's topics that may take long. A client has one connection to a
// broker for each kind of request, and the switch of one wave must not wait for the chores of the others.
func (s *source) forChores() *kgo.Client {
	if s.switching() {
		return s.client
	}
	return s.chores
}

// topicList is the source's metadata of all topics.
type topicList struct {
	all     *ask.Picture
	arrived time.Time
}

// listTopics returns all topics of the source, as asked for after since. The caller may change the picture, but not what it refers to.
func (c *common) listTopics(ctx context.Context, since time.Time) (_ *ask.Picture, arrived time.Time, _ error) {
	l, _, err := c.listing.Get(ctx, time.Now, since, func() (topicList, error) {
		all, err := askMetadata(ctx, c.client, nil)
		if err == nil {
			c.sourceTopics.note(all)
		}
		return topicList{all, time.Now()}, err
	})
	if err != nil {
		return nil, l.arrived, err
	}
	return new(*l.all), l.arrived, nil
}
