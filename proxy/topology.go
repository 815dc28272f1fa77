package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

// topology keeps a current list of one cluster's brokers, with their addresses and API versions, so that the proxy can connect clients to
// them. It refreshes the list over Lockstep's own connection.
type topology struct {
	name          string // the cluster's name as it appears in a sentence, such as "the source"
	client        *kgo.Client
	log           *slog.Logger
	interval      time.Duration
	brokerWait    time.Duration // how long a client waits for a missing broker to appear
	refreshWanted chan struct{}
	// onBrokers is called with the broker ids whenever they have changed.
	onBrokers func(ids []int32)
	// unused, if set, reports whether no client needs the cluster. The operator may then have shut the cluster down, so a failed refresh
	// causes no warning.
	unused func() bool
	// oldTransactions is set if some broker lacked the transaction protocol of KIP-890 when the brokers last responded.
	oldTransactions atomic.Bool

	ownTopics guard.OwnTopicIDs // the ids of Lockstep's own topics on this cluster
	listed    time.Time         // when listOwnTopics last succeeded
	refusals  warnLimiter       // limits the warnings about requests that the guard has refused

	snap atomic.Pointer[topoSnap]
	mu   sync.Mutex // guards changed
	// changed is closed and replaced whenever a refresh has ended.
	changed chan struct{}
}

// topoSnap is an immutable snapshot of a cluster's brokers and their API versions, which one refresh of the topology has found.
type topoSnap struct {
	brokers map[int32]topoBroker
	common  *versionRanges // the versions that all brokers support
}

// topoBroker holds the address and the API versions of one broker, in a snapshot of a cluster's brokers.
type topoBroker struct {
	addr     string
	versions *versionRanges // nil if the broker has not responded
}

const (
	topologyTimeout    = 10 * time.Second
	topologyBackoff    = 200 * time.Millisecond // the shortest pause between two refreshes
	topologyMaxWait    = 5 * time.Second        // the longest pause after a failed refresh
	topologyBrokerWait = time.Second            // the default of topology.brokerWait
)

func newTopology(
	side epoch.Side,
	name string,
	bootstrap []string,
	opts []kgo.Opt,
	every time.Duration,
	log *slog.Logger,
) (*topology, error) {
	opts = append([]kgo.Opt{
		kgo.SeedBrokers(bootstrap...), kgo.ClientID(clientid.Proxy), kgo.RequestRetries(2), kgo.MetadataMinAge(topologyBackoff),
	}, opts...)
	client, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, fmt.Errorf("client of the %s: %w", side, err)
	}
	if name != "" {
		log = log.With("cluster", name)
		name = "cluster " + name
	} else {
		name = "the " + side.String()
		if side == epoch.SideSource {
			log = log.With("cluster", side.String())
		}
	}
	t := &topology{
		name:          name,
		client:        client,
		log:           log,
		interval:      every,
		brokerWait:    topologyBrokerWait,
		refreshWanted: make(chan struct{}, 1),
		changed:       make(chan struct{}),
	}
	t.snap.Store(&topoSnap{})
	return t, nil
}

// run refreshes the list of brokers until ctx ends: regularly, and whenever requestRefresh is called.
func (t *topology) run(ctx context.Context) {
	defer t.client.Close()
	pauses := backoff.New(topologyBackoff, topologyMaxWait)
	for {
		err := t.refresh(ctx)
		if ctx.Err() != nil {
			return
		}
		pause := t.interval
		if err != nil && (t.unused == nil || !t.unused()) {
			pause = pauses.Next()
			t.log.Warn("the brokers can't be listed; clients of unknown brokers wait", "err", err, "retry_in", pause)
		} else {
			pauses.Reset()
		}
		if err == nil {
			t.listOwnTopics(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		case <-t.refreshWanted:
			if !backoff.Sleep(ctx, topologyBackoff) {
				return
			}
		}
	}
}

func (t *topology) refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, topologyTimeout)
	defer cancel()
	defer t.notify()
	meta, err := ask.Topics(ctx, t.client)
	if err != nil {
		return fmt.Errorf("ask %s for its brokers: %w", t.name, err)
	}
	old := t.snap.Load()
	snap := &topoSnap{brokers: make(map[int32]topoBroker, len(meta.Brokers))}
	for _, b := range meta.Brokers {
		addr := ask.Address(b)
		snap.brokers[b.NodeID] = topoBroker{addr: addr}
		if was, ok := old.brokers[b.NodeID]; !ok || was.addr != addr {
			if ok {
				t.log.Info("broker moved", "broker", b.NodeID, "address", addr, "was", was.addr)
			} else {
				t.log.Info("broker", "broker", b.NodeID, "address", addr)
			}
		}
	}
	versions := t.fetchVersions(ctx, snap.brokers)
	for id, b := range snap.brokers {
		b.versions = versions[id]
		if b.versions == nil {
			b.versions = old.brokers[id].versions // the broker may be restarting
		}
		snap.brokers[id] = b
		if b.versions == nil {
			continue
		}
		if snap.common == nil {
			snap.common = b.versions
		} else {
			snap.common = snap.common.intersect(b.versions)
		}
	}
	if snap.common != nil {
		t.oldTransactions.Store(snap.common.oldTransactions)
	}
	t.snap.Store(snap)
	if ids := slices.Sorted(maps.Keys(snap.brokers)); t.onBrokers != nil && !slices.Equal(ids, slices.Sorted(maps.Keys(old.brokers))) {
		t.onBrokers(ids)
	}
	return nil
}

// fetchVersions requests the API versions of all brokers. Brokers that don't respond are left out.
func (t *topology) fetchVersions(ctx context.Context, brokers map[int32]topoBroker) map[int32]*versionRanges {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var (
		mu  sync.Mutex
		wg  sync.WaitGroup
		out = make(map[int32]*versionRanges, len(brokers))
	)
	for id := range brokers {
		wg.Go(func() {
			resp, err := ask.Versions().RequestWith(ctx, t.client.Broker(int(id)))
			if err == nil {
				err = kerr.ErrorForCode(resp.ErrorCode)
			}
			if err != nil {
				t.log.Debug("a broker didn't say its versions", "broker", id, "err", err)
				return
			}
			v := &versionRanges{ranges: make(map[int16][2]int16, len(resp.ApiKeys))}
			v.oldTransactions = !slices.ContainsFunc(resp.FinalizedFeatures, isTransactionsV2)
			for _, k := range resp.ApiKeys {
				v.add(k.ApiKey, k.MinVersion, k.MaxVersion)
			}
			mu.Lock()
			defer mu.Unlock()
			out[id] = v
		})
	}
	wg.Wait()
	return out
}

func (t *topology) notify() {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.changed)
	t.changed = make(chan struct{})
}

// requestRefresh makes run refresh the list of brokers soon, for example because a broker is unknown or has changed its address.
func (t *topology) requestRefresh() { ctxsync.Wake(t.refreshWanted) }

var errUnknownBroker = errors.New("has no such broker now")

// knownAddress returns the address that the broker had at the last refresh.
func (t *topology) knownAddress(id int32) (addr string, ok bool) {
	b, ok := t.snap.Load().brokers[id]
	return b.addr, ok
}

// address waits until the broker's address is known. While no broker at all is known, it waits until ctx ends. Otherwise it waits only for
// t.brokerWait, which is enough to find a broker that has just joined.
func (t *topology) address(ctx context.Context, id int32) (string, error) {
	var gap <-chan time.Time
	for {
		t.mu.Lock()
		changed := t.changed
		t.mu.Unlock()
		if addr, ok := t.knownAddress(id); ok {
			return addr, nil
		}
		if gap == nil && len(t.snap.Load().brokers) > 0 {
			gap = time.After(t.brokerWait)
		}
		t.requestRefresh()
		select {
		case <-changed:
			continue
		case <-gap:
		case <-ctx.Done():
		}
		return "", fmt.Errorf("broker %d: %s %w", id, t.name, errUnknownBroker)
	}
}

// awaitRefresh requests a refresh, and waits until the next refresh ends.
func (t *topology) awaitRefresh(ctx context.Context) {
	t.mu.Lock()
	changed := t.changed
	t.mu.Unlock()
	t.requestRefresh()
	ctxsync.Wait(ctx, changed)
}

// versions returns a broker's API versions. For bootstrap and for a broker that has not responded, it returns the versions common to all
// brokers, or nil if no broker's versions are known.
func (t *topology) versions(id int32) *versionRanges {
	snap := t.snap.Load()
	if v := snap.brokers[id].versions; v != nil {
		return v
	}
	return snap.common
}

// addresses returns the addresses of all brokers.
func (t *topology) addresses() (out []string) {
	for _, b := range t.snap.Load().brokers {
		out = append(out, b.addr)
	}
	return out
}
