package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// endpointCache caches the result of probing a mirror's source addresses. The addresses belong either to another Lockstep's proxy or to
// plain brokers. For plain brokers, the cache also says whether their cluster has a ledger. For a proxy, the mirror begins to read the
// source's ledger at the first need, and then goes on reading it.
type endpointCache struct {
	// probeToken holds a token while one caller probes the source, for at most endpointProbeTimeout. The callers that wait meanwhile can
	// share one result.
	probeToken chan struct{}

	mu       sync.Mutex // never held during a request
	probedAt time.Time  // when the newest probe began
	proxied  bool       // the source's endpoint is a Lockstep
	bypassed bool       // the source has a ledger, but is reached without its Lockstep
	addrs    []string   // brokers that the source lists
	bare     map[string]bool
	err      error
}

// ledgerReadTimeout is how long a read of the source's ledger may take.
const ledgerReadTimeout = 15 * time.Second

// endpointProbeTimeout limits the probe that finds out whether the source's addresses belong to a Lockstep proxy or to plain brokers. If
// they are plain brokers that have a ledger, the probe also reads that ledger within this time.
const endpointProbeTimeout = time.Minute

// sourceState returns a partition's state in the source's ledger, as of this call or later. An unreadable ledger is reported as unreadable,
// never as absent (M5).
func (s *runningMirror) sourceState(ctx context.Context, topic string, partition int32) epoch.SourceRecord {
	return s.sourceStateSince(ctx, topic, partition, time.Now())
}

func (s *runningMirror) sourceStateSince(ctx context.Context, topic string, partition int32, since time.Time) epoch.SourceRecord {
	ctx, done := s.cancelWhenLost(ctx)
	defer done()
	v, bare, err := s.sourceView(ctx, since)
	if err == nil && bare[topic] {
		err = ErrBareMirror
	}
	var now ledger.SyncedView
	if err == nil && v != nil {
		now, err = s.syncSourceLedger(ctx, v, since)
	}
	switch {
	case err != nil:
		return epoch.SourceRecord{Reading: epoch.Unreadable, Err: err.Error(), Bare: errors.Is(err, ErrBareMirror)}
	case v == nil:
		return epoch.SourceRecord{Reading: epoch.Absent}
	}
	return s.lookUpSourceState(now, topic, partition)
}

// lookUpSourceState looks a partition up in the source's ledger. The ledger must have been read to its end, because callers conclude from a
// missing entry that the source's partition is not a copy. That conclusion affects whether the destination's existing records are kept or
// truncated.
func (s *runningMirror) lookUpSourceState(v ledger.SyncedView, topic string, partition int32) epoch.SourceRecord {
	p := v.Partition(topic, partition)
	r := epochstate.SourceOf(p)
	if r.Reading == epoch.Absent && s.ledgerIsNew(v) {
		return epoch.SourceRecord{Reading: epoch.Unreadable, Err: "no instance has begun to use that ledger yet"}
	}

	if v.WritesBlocked(p) && r.From == s.m.clusterID() && !movesClientsToPeer(v.Switch(p.Record.Mirror)) {
		// The partition was being mirrored in the opposite direction, from this cluster to the source, and a switch has failed it over
		// there. That switch may still be given up, and clients would then write to this cluster again. So report the failover as
		// unfinished (W15).
		r.State = epoch.StateStopping
	}
	r.Opening = v.FailoverDue(p)
	if r.Opening {
		// The source's switch has been decided, and only the partition's failover is left to do.
		r.State = epoch.StateStopping
	}
	return withShownIDs(r, v.TopicIDs(topic), s.m.clusterID(), s.m.opts.View.TopicIDs(topic))
}

// ledgerIsNew reports whether the source is reached through a Lockstep proxy, and no instance has registered in the source's ledger yet.
// Such a ledger may have been deleted and created again. It then lacks all partition states, until an operator imports them or the first
// instance restores them. So a missing entry doesn't prove that the source's partition was never copied from this cluster.
func (s *runningMirror) ledgerIsNew(v ledger.SyncedView) bool {
	s.endpoint.mu.Lock()
	proxied := s.endpoint.proxied
	s.endpoint.mu.Unlock()
	return proxied && len(v.Instances()) == 0
}

// cancelWhenLost returns a context for requests to the source. Once an operator has declared the source lost, the requests get one more
// second, and then the context is cancelled. Otherwise a pending request would delay its partition's failover, for which the clients are
// waiting.
func (s *runningMirror) cancelWhenLost(ctx context.Context) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		view := s.m.opts.View
		lost := view.UntilSwitch(ctx, func() bool { return view.ClientLocation(s.o.Name).Lost })
		if lost && backoff.Sleep(ctx, time.Second) {
			cancel(errors.New("the source was declared lost"))
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// movesClientsToPeer reports whether st, a switch from the source's ledger, is moving the clients from the source to this cluster, with
// this cluster's instances taking part. Such a switch waits for this cluster's copy to catch up. If it is given up, the clients stay on the
// source, and so don't write here.
func movesClientsToPeer(st ledger.Switch) bool {
	// The source's ledger names the sides from its own point of view: SideDestination is the cluster that stores that ledger, which is this
	// mirror's source. A switch that is under way (not settled) moves the clients from that side to this cluster.
	clientsLeave := st.Side == epoch.SideDestination && !st.Settled()
	// The instances of both clusters can run a switch together. Peer is then true if the source's instances lead the switch. Leader is set
	// instead if the other cluster's instances lead it.
	otherLockstepTakesPart := st.Peer || st.Leader != ""
	return clientsLeave && otherLockstepTakesPart
}

// syncSourceLedger waits until v has read everything that was written to the source's ledger before since.
func (s *runningMirror) syncSourceLedger(ctx context.Context, v *ledger.View, since time.Time) (ledger.SyncedView, error) {
	ctx, cancel := transit.WithTimeout(ctx, ledgerReadTimeout)
	defer cancel()
	f := s.ledgerReader.Load()
	defer context.AfterFunc(f.running, cancel)()
	switch read, err := v.Sync(ctx, since); {
	case err == nil:
		return read, nil
	case f.running.Err() != nil:
		return read, fmt.Errorf("the source's ledger can't be followed: %w", context.Cause(f.running))
	case !errors.Is(ctx.Err(), context.DeadlineExceeded):
		return read, context.Cause(ctx)
	}
	return ledger.SyncedView{},
		fmt.Errorf("the source's ledger (topic %s there) could not be read to its end within %v: grant Read and Describe on it",
			v.Name(), ledgerReadTimeout)
}

// sourceLedgerReader is an in-memory copy of the ledger on the source cluster, which a background goroutine keeps up to date. A mirror and
// its waves share one.
type sourceLedgerReader struct {
	*ledger.View
	running context.Context // ends when the reading ends, and its cause says why
}

// followedLedger returns the instance's copy of the source's ledger, or nil if that ledger is not being read.
func (s *runningMirror) followedLedger() *ledger.View {
	if f := s.ledgerReader.Load(); f != nil && f.running.Err() == nil {
		return f.View
	}
	return nil
}

// followLedger returns the instance's copy of the source's ledger, and begins to read that ledger if necessary.
func (s *runningMirror) followLedger() *ledger.View {
	theirs := &s.ledgerReader
	was := theirs.Load()
	if was != nil && was.running.Err() == nil {
		return was.View
	}
	if given := s.o.SourceLedger; given != nil {
		theirs.Store(&sourceLedgerReader{given, s.m.life})
		return given
	}
	running, end := context.WithCancelCause(s.m.life)
	v := ledger.NewView(ledger.ViewOptions{Client: s.o.Source.Client, Logger: s.log.With("ledger", "source")})
	if theirs.CompareAndSwap(was, &sourceLedgerReader{v, running}) {
		s.m.wg.Go(func() { end(v.Run(running)) })
	} else {
		end(nil)
	}
	return theirs.Load().View
}

// sourceView returns the instance's copy of the source's ledger, if the source's addresses belong to a Lockstep proxy. If they belong to
// plain brokers, view is nil. bare then holds the source's topics that are themselves copies, which only a proxy can serve with the right
// offsets.
//
// sourceView probes the addresses, unless the last probe is newer than its time argument.
func (s *runningMirror) sourceView(ctx context.Context, since time.Time) (view *ledger.View, bare map[string]bool, err error) {
	l := &s.endpoint
	select {
	case l.probeToken <- struct{}{}:
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	}
	defer func() { <-l.probeToken }()
	l.mu.Lock()
	fresh := l.probedAt.After(since)
	l.mu.Unlock()
	if !fresh {
		began := time.Now()
		lctx, cancel := transit.WithTimeout(ctx, endpointProbeTimeout, s.client)
		e, err := s.probeEndpoint(lctx, l.addresses())
		cancel()
		if ctx.Err() != nil { // The result of a cancelled probe is not stored for other callers.
			return nil, nil, context.Cause(ctx)
		}
		l.mu.Lock()
		l.probedAt = began
		l.proxied = e.proxied
		l.bare = e.bare
		l.err = err
		// bypassed is true if the source has a ledger, but the mirror connects directly to its brokers. It stays true after an error,
		// because an error doesn't show that the ledger is gone.
		l.bypassed = e.bypassed || (err != nil && l.bypassed)
		if e.addrs != nil {
			l.addrs = e.addrs
		}
		l.mu.Unlock()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return nil, nil, l.err
	}
	if !l.proxied {
		return nil, l.bare, nil
	}
	return s.followLedger(), nil, nil
}

// failLoops detects loops: partitions that the source itself mirrors from this cluster, directly or through other clusters. It makes these
// partitions FAILED. The source's ledger lists the clusters that each partition has come through, and that list can grow during mirroring
// (M18).
func (s *runningMirror) failLoops() {
	v := s.followedLedger()
	self, source := s.clusterIDs()
	switch {
	case v == nil:
		return // This instance doesn't read the source's ledger.
	case self == "" || source == "":
		return // The id of a cluster is not known yet.
	case !v.Fresh():
		return // The instance's copy of the source's ledger may be outdated, and could show a loop that has ended.
	}

	for _, p := range s.engine.All() {
		if k := p.Key(); epoch.CheckLoop(self, false, source, epochstate.SourceOf(v.Partition(k.Topic, k.Partition))) == epoch.LoopFail {
			p.FailLoop(source)
		}
	}
}

// hasBypassedLedger reports whether the source cluster has a ledger, while the mirror connects directly to its brokers instead of through a
// Lockstep proxy. It uses the cached result, and sends no request.
func (l *endpointCache) hasBypassedLedger() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bypassed
}

func (l *endpointCache) addresses() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.addrs
}

// endpointInfo is the result of one probe of the source's addresses. It says whether they belong to another Lockstep or to plain brokers,
// and which of the brokers' topics are themselves copies.
type endpointInfo struct {
	addrs   []string // the addresses of the source's brokers
	proxied bool     // the addresses belong to a Lockstep
	// bypassed is true if the cluster has a ledger, but the addresses belong to plain brokers. The mirror then bypasses the Lockstep proxy
	// that serves the cluster's copies.
	bypassed bool
	// bare holds the source's topics that are themselves copies, if the mirror bypasses the proxy.
	bare map[string]bool
}

// probeEndpoint finds out whether the source's addresses belong to a Lockstep proxy or to plain brokers. Some of the source's topics may
// themselves be copies, and plain brokers report the wrong offsets for these (H18). So for plain brokers, probeEndpoint also lists such
// topics.
//
// The last argument holds the addresses that the previous probe found. To save a round trip, probeEndpoint dials one of them while it
// requests metadata. It drops that connection if the metadata no longer lists the address.
func (s *runningMirror) probeEndpoint(ctx context.Context, before []string) (e endpointInfo, err error) {
	var addr string
	var conn *kconn.Conn
	var dialling sync.WaitGroup
	dctx, giveUp := context.WithCancel(ctx)
	defer giveUp()
	if len(before) > 0 {
		addr = before[rand.IntN(len(before))]
		dialling.Go(func() { conn, _ = s.o.Source.Dialer.Dial(dctx, addr) })
	}
	var c *engine.Cluster
	var md *ask.Snapshot
	err = withShortTimeout(ctx, s.client, func(ctx context.Context) (err error) {
		md, err = requestMetadata(ctx, s.client, ledger.Names())
		if err != nil {
			return fmt.Errorf("metadata: %w", err)
		}
		c = clusterOf(md)
		return nil
	})
	if err == nil && len(c.Brokers) == 0 {
		err = errors.New("it lists no broker")
	}
	if err == nil {
		e.addrs = slices.Collect(maps.Values(c.Brokers))
	}
	listed := slices.Contains(e.addrs, addr)
	if !listed {
		giveUp()
	}
	dialling.Wait()
	if err == nil && (conn == nil || !listed) {
		if conn != nil {
			_ = conn.Close()
		}
		conn, err = s.o.Source.Dialer.Dial(ctx, e.addrs[0])
	}
	if conn != nil {
		e.proxied = conn.IsLockstep()
		_ = conn.Close()
	}
	if err != nil {
		return endpointInfo{addrs: e.addrs}, fmt.Errorf("reach the source: %w", err)
	}
	e.bare = map[string]bool{}
	name, err := ledger.NameIn(ctx, s.client, md)
	switch {
	case err != nil: // An unreadable ledger must not count as an absent one (M5).
		return e, fmt.Errorf("look for a ledger on the source (needs Describe and Read on the topics %s and %s there, "+
			"to tell mirrors from topics): %w",
			ledger.Topic, ledger.FormerTopic, err)
	case e.proxied || name == "":
		return e, nil
	}
	e.bypassed = true
	e.bare, err = ledgerTopics(ctx, s.o.Source.Client, s.log)
	return e, err
}

// ledgerTopics reads the source's ledger once, up to its end, and returns the topics that the ledger lists.
func ledgerTopics(ctx context.Context, client []kgo.Opt, log *slog.Logger) (map[string]bool, error) {
	v, err := ledger.ReadOnce(ctx, ledger.ViewOptions{Client: client, Logger: log})
	if err != nil {
		return nil, fmt.Errorf("the source has a ledger that can't be read, so it can't be told which of its topics are mirrors: %w", err)
	}
	return v.Topics(), nil
}

// withShownIDs translates the topic ids in r, which comes from the source's ledger, so that they can be compared with those in this
// cluster's ledger (W1).
//
// A topic can have two ids: the id that its brokers use, and the id that the proxy shows to clients. For a topic of its own cluster, a
// ledger stores the brokers' id. For a topic of the other cluster, it stores the id that clients see.
func withShownIDs(r epoch.SourceRecord, theirs ledger.TopicIDs, self string, ours ledger.TopicIDs) epoch.SourceRecord {
	if r.TopicID != "" && !theirs.Shown.IsZero() {
		r.OwnTopicID = r.TopicID
		r.TopicID = epochstate.IDText(theirs.Shown)
	}
	for i := range r.Pairs {
		if p := &r.Pairs[i]; p.Cluster == self && !ours.Shown.IsZero() && p.TopicID == epochstate.IDText(ours.Shown) {
			p.TopicID = epochstate.IDText(ours.Own)
		}
	}
	return r
}

// ErrBareMirror means that the source's topic is itself a copy, and that the mirror reads it directly from the brokers instead of through a
// Lockstep proxy (H18). This shows in the source's batches, which still have the header fields that Lockstep writes when it mirrors.
var ErrBareMirror = chunks.ErrBareMirror
