package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

// topology knows a cluster's brokers, by Lockstep's own connection.
type topology struct {
	name   string // in a sentence
	client *kgo.Client
	log    *slog.Logger
	every  time.Duration
	gap    time.Duration // how long a client waits for a missing broker to appear
	poked  chan struct{}
	// onBrokers hears of the broker ids, whenever they have changed.
	onBrokers func(ids []int32)
	// unused, if set, reports whether no client needs the cluster, which may then be switched off.
	unused func() bool
	// oldTransactions is set if the brokers lacked newTransactions when they last answered.
	oldTransactions atomic.Bool

	own      guard.IDs // of Lockstep's topics there
	listed   time.Time // when listOwn last succeeded
	refusals closeLog  // of changes to what is Lockstep's own

	snap atomic.Pointer[topoSnap]
	mu   sync.Mutex // guards changed
	// changed is closed and replaced whenever a look at the cluster ended.
	changed chan struct{}
}

// topoSnap is one look at the cluster; immutable.
type topoSnap struct {
	brokers map[int32]topoBroker
	common  *versions // what all of them speak
}

type topoBroker struct {
	addr     string
	versions *versions // nil: it didn't answer
}

const (
	topologyTimeout = 10 * time.Second
	topologyBackoff = 200 * time.Millisecond // least pause between two looks
	topologyMaxWait = 5 * time.Second        // longest while nothing is known
	topologyGap     = time.Second            // topology.gap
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
		name:    name,
		client:  client,
		log:     log,
		every:   every,
		gap:     topologyGap,
		poked:   make(chan struct{}, 1),
		changed: make(chan struct{}),
	}
	t.snap.Store(&topoSnap{})
	return t, nil
}

// run follows the cluster until ctx ends: regularly, and when poked.
func (t *topology) run(ctx context.Context) {
	defer t.client.Close()
	pauses := backoff.New(topologyBackoff, topologyMaxWait)
	for {
		err := t.look(ctx)
		if ctx.Err() != nil {
			return
		}
		pause := t.every
		if err != nil && (t.unused == nil || !t.unused()) {
			pause = pauses.Next()
			t.log.Warn("the brokers can't be listed; clients of unknown brokers wait", "err", err, "retry_in", pause)
		} else {
			pauses.Reset()
		}
		if err == nil {
			t.listOwn(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		case <-t.poked:
			if !backoff.Sleep(ctx, topologyBackoff) {
				return
			}
		}
	}
}

func (t *topology) look(ctx context.Context) error {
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
		addr := net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
		snap.brokers[b.NodeID] = topoBroker{addr: addr}
		if was, ok := old.brokers[b.NodeID]; !ok || was.addr != addr {
			if ok {
				t.log.Info("broker moved", "broker", b.NodeID, "address", addr, "was", was.addr)
			} else {
				t.log.Info("broker", "broker", b.NodeID, "address", addr)
			}
		}
	}
	spoken := t.spoken(ctx, snap.brokers)
	for id, b := range snap.brokers {
		b.versions = spoken[id]
		if b.versions == nil {
			b.versions = old.brokers[id].versions // it may be restarting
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

// spoken asks all brokers for their versions; those that don't answer are left
// out.
func (t *topology) spoken(ctx context.Context, brokers map[int32]topoBroker) map[int32]*versions {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var (
		mu  sync.Mutex
		wg  sync.WaitGroup
		out = make(map[int32]*versions, len(brokers))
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
			v := &versions{ranges: make(map[int16][2]int16, len(resp.ApiKeys))}
			v.oldTransactions = !slices.ContainsFunc(resp.FinalizedFeatures, newTransactions)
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

// poke asks for a look soon: a broker is unknown, or not where it was.
func (t *topology) poke() { turn.Wake(t.poked) }

var errUnknownBroker = errors.New("has no such broker now")

// known is where the broker was at the last look.
func (t *topology) known(id int32) (addr string, ok bool) {
	b, ok := t.snap.Load().brokers[id]
	return b.addr, ok
}

// address waits until the broker's address is known. While no broker is known, it waits until ctx ends. Otherwise it
// waits only for t.gap, which is enough to find a broker that has just joined.
func (t *topology) address(ctx context.Context, id int32) (string, error) {
	var gap <-chan time.Time
	for {
		t.mu.Lock()
		changed := t.changed
		t.mu.Unlock()
		if addr, ok := t.known(id); ok {
			return addr, nil
		}
		if gap == nil && len(t.snap.Load().brokers) > 0 {
			gap = time.After(t.gap)
		}
		t.poke()
		select {
		case <-changed:
			continue
		case <-gap:
		case <-ctx.Done():
		}
		return "", fmt.Errorf("broker %d: %s %w", id, t.name, errUnknownBroker)
	}
}

// nextLook asks for a refresh and waits until the next one ends.
func (t *topology) nextLook(ctx context.Context) {
	t.mu.Lock()
	changed := t.changed
	t.mu.Unlock()
	t.poke()
	turn.Wait(ctx, changed)
}

// versions returns a broker's API versions. For bootstrap and for a broker that has not answered, it returns those
// common to all brokers, or nil if none is known.
func (t *topology) versions(id int32) *versions {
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
