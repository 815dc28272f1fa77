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

// sourceLedger knows whether the source is a Lockstep. That one's ledger is followed from the first use on.
type sourceLedger struct {
	// turn holds a token while one caller examines the endpoint, for at most lookWait. The callers that wait meanwhile
	// can share one result.
	turn chan struct{}

	mu      sync.Mutex // never held during a request
	looked  time.Time  // when the newest look began
	proxied bool       // the source's endpoint is a Lockstep
	there   bool       // the source has a ledger, but its proxy is bypassed
	addrs   []string   // brokers that the source lists
	bare    map[string]bool
	err     error
}

// ledgerWait is how long a read of the source's ledger may take.
const ledgerWait = 15 * time.Second

// lookWait is how long a look at the source's endpoint may take, with a read of
// a ledger that is not followed.
const lookWait = time.Minute

// sourceRecord returns a partition's record in the source's ledger, as of this call or later. An unreadable ledger is
// reported as such, never as absent (M5).
func (s *source) sourceRecord(ctx context.Context, topic string, partition int32) epoch.SourceRecord {
	return s.sourceRecordSince(ctx, topic, partition, time.Now())
}

func (s *source) sourceRecordSince(ctx context.Context, topic string, partition int32, since time.Time) epoch.SourceRecord {
	ctx, done := s.unlessLost(ctx)
	defer done()
	v, bare, err := s.sourceView(ctx, since)
	if err == nil && bare[topic] {
		err = ErrBareMirror
	}
	var now ledger.SyncedView
	if err == nil && v != nil {
		now, err = s.readSince(ctx, v, since)
	}
	switch {
	case err != nil:
		return epoch.SourceRecord{Reading: epoch.Unreadable, Err: err.Error(), Bare: errors.Is(err, ErrBareMirror)}
	case v == nil:
		return epoch.SourceRecord{Reading: epoch.Absent}
	}
	return s.recordIn(now, topic, partition)
}

// recordIn looks a partition up in the source's ledger. Whether a log here is cut or taken over depends on what that lacks.
func (s *source) recordIn(v ledger.SyncedView, topic string, partition int32) epoch.SourceRecord {
	p := v.Partition(topic, partition)
	r := epochstate.Source(p)
	if r.Reading == epoch.Absent && s.ledgerIsNew(v) {
		return epoch.SourceRecord{Reading: epoch.Unreadable, Err: "no instance has begun to use that ledger yet"}
	}

	if v.WritesBlocked(p) && r.From == s.m.self() && !handsOver(v.Switch(p.Record.Mirror)) {
		// The source has stopped its copy of this cluster's partition, but the stop must not count yet. The source's switch may
		// still be given up, and clients would then write here (W15).
		r.State = epoch.StateStopping
	}
	r.Opening = v.FailoverDue(p)
	if r.Opening {
		// The source's switch has been decided, and only the partition's stop is left to do.
		r.State = epoch.StateStopping
	}
	return withShownIDs(r, v.TopicIDs(topic), s.m.self(), s.m.opts.View.TopicIDs(topic))
}

// ledgerIsNew reports whether a source that is behind a proxy has no instance in its ledger. One that was deleted and created again
// lacks records until an import or the first instance has filled it, and this cluster's originals would look like strangers meanwhile.
func (s *source) ledgerIsNew(v ledger.SyncedView) bool {
	s.led.mu.Lock()
	proxied := s.led.proxied
	s.led.mu.Unlock()
	return proxied && len(v.Instances()) == 0
}

// unlessLost returns a context that ends a second after an operator has declared the source lost. A partition obeys that
// failover only when its question to the source has ended, and the clients wait for it.
func (s *source) unlessLost(ctx context.Context) (_ context.Context, done func()) {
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

// handsOver reports whether a source's switch is moving its clients here, and waits for this Lockstep to catch up. If
// that is given up, they stay where they are.
func handsOver(st ledger.Switch) bool {
	// st is from the source's ledger, which calls its own cluster the destination. So the clients are on the source, and a switch that is
	// under way (not settled) leads them here.
	clientsLeave := st.Side == epoch.SideDestination && !st.Settled()
	// Peer says that the source's Lockstep runs the switch together with another, and Leader names the cluster of another that runs it.
	otherLockstepTakesPart := st.Peer || st.Leader != ""
	return clientsLeave && otherLockstepTakesPart
}

// readSince waits until v has read everything that was written before since.
func (s *source) readSince(ctx context.Context, v *ledger.View, since time.Time) (ledger.SyncedView, error) {
	ctx, cancel := transit.WithTimeout(ctx, ledgerWait)
	defer cancel()
	f := s.theirs.Load()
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
			v.Name(), ledgerWait)
}

// follower is a view of the source's ledger. A mirror and its waves share one.
type follower struct {
	*ledger.View
	running context.Context // its cause says why the view has ended
}

// followed returns the view of the source's ledger, or nil if nothing follows that.
func (s *source) followed() *ledger.View {
	if f := s.theirs.Load(); f != nil && f.running.Err() == nil {
		return f.View
	}
	return nil
}

// follow returns that view, and starts it if need be.
func (s *source) follow() *ledger.View {
	theirs := &s.theirs
	was := theirs.Load()
	if was != nil && was.running.Err() == nil {
		return was.View
	}
	if given := s.o.SourceLedger; given != nil {
		theirs.Store(&follower{given, s.m.life})
		return given
	}
	running, end := context.WithCancelCause(s.m.life)
	v := ledger.NewView(ledger.ViewOptions{Client: s.o.Source.Client, Logger: s.log.With("ledger", "source")})
	if theirs.CompareAndSwap(was, &follower{v, running}) {
		s.m.wg.Go(func() { end(v.Run(running)) })
	} else {
		end(nil)
	}
	return theirs.Load().View
}

// sourceView examines the source's endpoint, unless that was done after since. view is nil if the endpoint is not a
// Lockstep. bare then holds the source's mirror topics, whose proxy is bypassed.
func (s *source) sourceView(ctx context.Context, since time.Time) (view *ledger.View, bare map[string]bool, err error) {
	l := &s.led
	select {
	case l.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	}
	defer func() { <-l.turn }()
	l.mu.Lock()
	fresh := l.looked.After(since)
	l.mu.Unlock()
	if !fresh {
		began := time.Now()
		lctx, cancel := transit.WithTimeout(ctx, lookWait, s.client)
		e, err := s.endpoint(lctx, l.addresses())
		cancel()
		if ctx.Err() != nil { // the result of a cancelled look is not stored for other callers
			return nil, nil, context.Cause(ctx)
		}
		l.mu.Lock()
		l.looked = began
		l.proxied = e.proxied
		l.bare = e.bare
		l.err = err
		// there says that the source has a ledger, but is reached without its Lockstep. An error doesn't show that the ledger is gone.
		l.there = e.there || (err != nil && l.there)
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
	return s.follow(), nil, nil
}

// findLoops fails the partitions whose records the source mirrors from this cluster, directly or through others. The source's ledger lists
// the clusters that each partition has come through, and that path can grow during mirroring (M18).
func (s *source) findLoops() {
	v := s.followed()
	self, source := s.clusters()
	switch {
	case v == nil:
		return // This instance doesn't read the source's ledger.
	case self == "" || source == "":
		return // The id of a cluster is not known yet.
	case !v.Fresh():
		return // What was read of that ledger may be outdated, and could fail a partition for a loop that has ended.
	}

	for _, p := range s.engine.All() {
		if k := p.Key(); epoch.CheckLoop(self, false, source, epochstate.Source(v.Partition(k.Topic, k.Partition))) == epoch.LoopFail {
			p.FailLoop(source)
		}
	}
}

// known reports whether the source was last found to have a ledger whose proxy is bypassed.
func (l *sourceLedger) known() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.there
}

func (l *sourceLedger) addresses() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.addrs
}

// endpoint describes the addresses through which a source is reached.
type endpoint struct {
	addrs   []string // its brokers
	proxied bool     // the addresses belong to a Lockstep
	there   bool     // they don't, but the cluster has a ledger
	bare    map[string]bool
}

// endpoint finds out whether the source is reached through a Lockstep. If not, it lists the source's mirror topics,
// whose brokers show physical offsets instead of the true ones (H18). To save a round trip it dials one of the
// addresses in before while it asks for metadata, and drops that connection if the address is no longer listed.
func (s *source) endpoint(ctx context.Context, before []string) (e endpoint, err error) {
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
	var md *ask.Picture
	err = answered(ctx, s.client, func(ctx context.Context) (err error) {
		md, err = askMetadata(ctx, s.client, ledger.Names())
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
		return endpoint{addrs: e.addrs}, fmt.Errorf("reach the source: %w", err)
	}
	e.bare = map[string]bool{}
	name, err := ledger.NameIn(ctx, s.client, md)
	switch {
	case err != nil: // unreadable is not absent (hazard M5)
		return e, fmt.Errorf("look for a ledger on the source (needs Describe and Read on the topics %s and %s there, "+
			"to tell mirrors from topics): %w",
			ledger.Topic, ledger.FormerTopic, err)
	case e.proxied || name == "":
		return e, nil
	}
	e.there = true
	e.bare, err = ledgerTopics(ctx, s.o.Source.Client, s.log)
	return e, err
}

// ledgerTopics reads a ledger once, to its end.
func ledgerTopics(ctx context.Context, client []kgo.Opt, log *slog.Logger) (map[string]bool, error) {
	v, err := ledger.ReadOnce(ctx, ledger.ViewOptions{Client: client, Logger: log})
	if err != nil {
		return nil, fmt.Errorf("the source has a ledger that can't be read, so it can't be told which of its topics are mirrors: %w", err)
	}
	return v.Topics(), nil
}

// withShownIDs makes a record of the source's ledger comparable with what this
// side knows (W1). Each side stores its brokers' topic id for itself, and for the
// other side the id that the other side's Lockstep showed.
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

// ErrBareMirror means that the source's batches carry Lockstep's stamps: the
// source is a mirror itself, and its proxy was bypassed (hazard H18).
var ErrBareMirror = chunks.ErrBareMirror
