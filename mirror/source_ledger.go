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

// endpointCache caches what kind of server a mirror's source is: another Lockstep or plain brokers, with or without a ledger. A probe of
// the source's addresses finds that out. If the source is a Lockstep, the mirror keeps reading that Lockstep's ledger from the first time
// it needs it.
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

// endpointProbeTimeout is how long a probe of the source's addresses may take. It includes the time to read the ledger of a source whose
// Lockstep is bypassed.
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

// lookUpSourceState looks a partition up in the source's ledger. The ledger must have been read to its end, because a missing entry decides
// whether the destination's log is truncated or taken over.
func (s *runningMirror) lookUpSourceState(v ledger.SyncedView, topic string, partition int32) epoch.SourceRecord {
	p := v.Partition(topic, partition)
	r := epochstate.SourceOf(p)
	if r.Reading == epoch.Absent && s.ledgerIsNew(v) {
		return epoch.SourceRecord{Reading: epoch.Unreadable, Err: "no instance has begun to use that ledger yet"}
	}

	if v.WritesBlocked(p) && r.From == s.m.clusterID() && !movesClientsToPeer(v.Switch(p.Record.Mirror)) {
		// The source has failed over its copy of this cluster's partition, but that failover must not count yet. The source's switch may
		// still be given up, and clients would then write to this cluster (W15).
		r.State = epoch.StateStopping
	}
	r.Opening = v.FailoverDue(p)
	if r.Opening {
		// The source's switch has been decided, and only the partition's failover is left to do.
		r.State = epoch.StateStopping
	}
	return withShownIDs(r, v.TopicIDs(topic), s.m.clusterID(), s.m.opts.View.TopicIDs(topic))
}

// ledgerIsNew reports whether the source is reached through a Lockstep whose ledger lists no instance. A ledger that was deleted and
// created again has no partition states until an import or the first instance has restored them. Meanwhile this cluster's original
// partitions would seem unrelated to the source's copies.
func (s *runningMirror) ledgerIsNew(v ledger.SyncedView) bool {
	s.endpoint.mu.Lock()
	proxied := s.endpoint.proxied
	s.endpoint.mu.Unlock()
	return proxied && len(v.Instances()) == 0
}

// cancelWhenLost returns a context that is cancelled one second after an operator has declared the source lost. The clients then wait for
// the failover, and a partition can't fail over until its pending request to the source has ended.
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

// movesClientsToPeer reports whether a switch of the source's Lockstep is moving the source's clients to this cluster. It is true only if
// that switch waits for this Lockstep to catch up. If the switch is given up, the clients stay on the source.
func movesClientsToPeer(st ledger.Switch) bool {
	// st is from the source's ledger, which calls its own cluster the destination. So SideDestination means that the clients are on the
	// source. A switch that is under way (not settled) then moves them to this cluster.
	clientsLeave := st.Side == epoch.SideDestination && !st.Settled()
	// Peer is true if the source's Lockstep runs the switch together with another Lockstep. Leader is set if another Lockstep runs the
	// switch, and names that Lockstep's cluster.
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

// sourceView returns the instance's copy of the source's ledger. It first checks whether the source's addresses belong to a Lockstep,
// unless that was checked after the time since. If they don't, view is nil, and bare holds the source's topics that are themselves copies.
// Such topics are being read without their Lockstep.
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
		// bypassed is true if the source has a ledger, but is reached without its Lockstep. It stays true after an error, because an error
		// doesn't show that the ledger is gone.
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

// hasBypassedLedger reports whether the last probe found that the source has a ledger, but is reached without its Lockstep.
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
	addrs    []string // the addresses of the source's brokers
	proxied  bool     // the addresses belong to a Lockstep
	bypassed bool     // the addresses belong to plain brokers, but the cluster has a ledger
	// bare holds the source's topics that are themselves copies, and are reached without their Lockstep.
	bare map[string]bool
}

// probeEndpoint finds out whether the source is reached through a Lockstep. If not, it lists the source's topics that are themselves
// copies. For these topics, the brokers report different offsets from those that clients see (H18).
//
// before holds the addresses that the last probe found. To save a round trip, probeEndpoint dials one of them while it requests metadata.
// It drops that connection if the metadata no longer lists the address.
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

// withShownIDs translates the topic ids in a partition's state from the source's ledger, so that they can be compared with the ids in this
// cluster's ledger (W1). A Lockstep may show clients a different topic id from the id that its brokers use. Each ledger stores the brokers'
// id for its own cluster, but the shown id for the other cluster.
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

// ErrBareMirror means that the source's batches have the header fields that Lockstep writes into mirrored batches. So the source's topic is
// itself a copy, and is being read without its Lockstep (H18).
var ErrBareMirror = chunks.ErrBareMirror
