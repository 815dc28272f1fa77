package mirror

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/coalesce"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// sharedSource holds the Kafka clients and the cached metadata of a source cluster. A mirror shares it with its waves, so that a wave needs
// no connections of its own, and few requests. The engines of the mirror and its waves share further connections
// ([engine.Options].ShareWith).
type sharedSource struct {
	parts      []*runningMirror // the mirror and its waves
	client     *kgo.Client      // for the source
	clients    *conns.Clients   // holds the Kafka client above, and a separate one for partitions that zero_loss protects
	slowClient *kgo.Client      // for requests that may take long; the same as client if there are no waves
	poller     *metadataPoller
	listing    coalesce.ResponseCache[fullMetadata]
	// sourceTopics holds the newest list of topics that listTopics or watchTopics has received.
	sourceTopics topicListCache
	endpoint     endpointCache
	ledgerReader atomic.Pointer[sourceLedgerReader]
	groupIO      *groups.SharedClients // nil if groups are not synced

	groupConfigsLock, quotasLock ctxsync.Lock // Each lock lets only one [clientConfigSync] of its kind run at a time.
}

// sharedSourceFor returns the sharedSource of a mirror or a wave. It creates the sharedSource at the first call for that mirror or any of
// its waves.
func (m *Manager) sharedSourceFor(o MirrorOptions) (*sharedSource, error) {
	for _, s := range m.mirrors {
		if o.Waves != nil && s.o.Waves != nil && s.o.Waves.Mirror() == o.Waves.Mirror() {
			return s.sharedSource, nil
		}
	}
	client, err := transit.NewClient(o.Source.Client...)
	if err != nil {
		return nil, fmt.Errorf("client for the source: %w", err)
	}
	c := &sharedSource{
		client:     client,
		clients:    conns.NewClients(client, o.Source.Client),
		slowClient: client,
		endpoint:   endpointCache{probeToken: make(chan struct{}, 1)},
		poller: newMetadataPoller(client, func(err error) {
			m.log.Warn("source metadata not refreshed", "mirror", o.Name, "err", err)
		}),
	}
	m.sharedSources = append(m.sharedSources, c)
	hasWaves := len(o.Waves.Waves()) > 0
	if hasWaves {
		slowClient, err := transit.NewClient(o.Source.Client...)
		if err != nil {
			return nil, fmt.Errorf("second client for the source: %w", err)
		}
		c.slowClient = slowClient
	}
	if o.Groups != nil {
		c.groupIO, err = groups.NewSharedClients(o.Source.Client, m.opts.Destination.Client, hasWaves)
		if err != nil {
			return nil, fmt.Errorf("clients for groups: %w", err)
		}
	}
	return c, nil
}

// add registers a mirror or a wave, whose engine must already exist.
func (c *sharedSource) add(s *runningMirror) {
	c.parts = append(c.parts, s)
	c.poller.subscribers = append(c.poller.subscribers, &metadataSubscriber{
		topics: s.topics.Names, urgent: s.activeTopics, failed: s.updateReachability,
		update: func(now *engine.Cluster) {
			s.updateReachability(nil)
			s.engine.SetSource(now)
			s.topics.SyncIfChanged(asListing(now))
		},
		updateBrokers: func(now *engine.Cluster) {
			if s.engine.SourceMetadata() != nil {
				// This engine has no topics now, but its list of brokers must stay current. The waves' engines share their fetchers, and
				// each engine passes its list on to them. An outdated list would give the fetchers outdated addresses.
				s.engine.SetSource(now)
			}
		},
	})
}

// trimEvery is the minimum time for which the connection pools keep an unused connection.
const trimEvery = 3 * time.Second

// run does the background work that is needed only once for the mirror and all its waves, until ctx ends.
func (c *sharedSource) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	first := c.parts[0]
	var otherEngines []*engine.Engine
	for _, s := range c.parts[1:] {
		otherEngines = append(otherEngines, s.engine)
	}
	wg.Go(func() { first.engine.WatchDirect(ctx, first.o.Refresh, otherEngines...) })
	wg.Go(func() { c.poller.run(ctx) })
	wg.Go(func() { c.watchTopics(ctx) })
	wg.Go(func() { c.watchHidden(ctx, first.o.Refresh) })
	wg.Go(func() { c.followLimits(ctx) })
	wg.Go(func() { c.trimPools(ctx) })
	if c.groupIO != nil {
		wg.Go(func() { c.groupIO.Run(ctx) })
	}
	c.followWaves(ctx)
}

// trimPools closes the connections that a start or a failover has left in the pools. It keeps them during a switch, because the clients
// would wait while they are opened again.
func (c *sharedSource) trimPools(ctx context.Context) {
	for backoff.Sleep(ctx, trimEvery) {
		if !slices.ContainsFunc(c.parts, (*runningMirror).switching) {
			c.parts[0].engine.SourcePool().Trim()
			c.parts[0].engine.DestPool().Trim()
		}
	}
}

func (c *sharedSource) close() {
	c.client.Close()
	if c.slowClient != c.client {
		c.slowClient.Close()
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
func (s *runningMirror) switching() bool {
	st := s.m.opts.View.Switch(s.o.Name)
	return st.Side == epoch.SideSource && !st.Settled() && !st.Lost
}

// clientForSlowRequests returns the Kafka client for requests about all of a mirror's topics, which may take long. Normally that is
// slowClient, which all waves share. Requests of one kind queue on one connection to each broker. So a wave that is being switched gets the
// main client instead, and doesn't wait behind the other waves' slow requests.
func (s *runningMirror) clientForSlowRequests() *kgo.Client {
	if s.switching() {
		return s.client
	}
	return s.slowClient
}

// fullMetadata is the source's Metadata response for all topics, with the time at which it arrived. It is cached so that a mirror and its
// waves can share one request.
type fullMetadata struct {
	all     *ask.Snapshot
	arrived time.Time
}

// listTopics returns the metadata of all topics of the source, from a request that was sent after since. The result is a shallow copy, so
// the caller may set its fields, but must not change the data that they refer to.
func (c *sharedSource) listTopics(ctx context.Context, since time.Time) (_ *ask.Snapshot, arrived time.Time, _ error) {
	l, _, err := c.listing.Get(ctx, time.Now, since, func() (fullMetadata, error) {
		all, err := requestMetadata(ctx, c.client, nil)
		if err == nil {
			c.sourceTopics.update(all)
		}
		return fullMetadata{all, time.Now()}, err
	})
	if err != nil {
		return nil, l.arrived, err
	}
	return new(*l.all), l.arrived, nil
}
