package engine

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A direct write is a client's write to the destination's broker that bypasses the proxy. A busy partition notices a direct write, or a new
// leader, when it writes its next batch. An idle partition would never notice either. So the engine keeps a fetch session with each
// destination broker, which fetches the idle partitions at their end offsets. The responses list the partitions that have new records or a
// new leader.
//
// The verdict reports a direct write only if the new batches contain a client's records. Transaction markers, and the mirror's own Produce
// requests that arrive late, contain no data that a client could lose. In a compacted log, the partition still inspects such late batches,
// because the log cleaner would keep them in place of visible records (H1).

const (
	// directPollInterval is how often each fetch session is polled, unless the mirror's refresh interval is shorter. The poll also detects
	// a new leader, which may have lost the end of an idle log (F4b).
	directPollInterval = 3 * time.Second
	directTimeout      = 5 * time.Second // for the requests to one broker
	// directTries is how many times the engine tries to read unexpected batches in the destination's log. If all tries fail, it reports
	// that a client has bypassed the proxy. Such batches are usually harmless, such as the marker of a transaction that a failback has
	// ended. So the tries outlast a leader election, to avoid a false alarm.
	directTries = 3
)

// incidents holds the times at which a partition last had two problems that the verdict reports: a client wrote directly to the
// destination's broker, and the source deleted records before they were mirrored. It is safe for concurrent use.
type incidents struct {
	direct, removed atomic.Pointer[time.Time]
	lastForeign     atomic.Pointer[pipeline.ForeignRange] // the newest range of another writer's batches that directWatcher has seen
}

func (i *incidents) times() (direct, removed time.Time) {
	if t := i.direct.Load(); t != nil {
		direct = *t
	}
	if t := i.removed.Load(); t != nil {
		removed = *t
	}
	return direct, removed
}

// directWatcher is the state of the loop in [Engine.WatchDirect]. The loop polls the destination's brokers about idle partitions, to detect
// leader changes and writes that have bypassed Lockstep's proxy.
type directWatcher struct {
	// The loop can watch the partitions of several engines, which share their connections. It sends its requests through this engine.
	*Engine
	cursors map[*Engine]*active.Cursor
	// unwatched holds the partitions that are in no fetch session. Each poll checks whether they have become idle, and can join one.
	unwatched map[*Partition]struct{}
	// read holds, for each partition, the offsets that the loop has already inspected beyond the last mirrored batch.
	read      map[*Partition]pipeline.ForeignRange
	unread    map[*Partition]unreadRange
	sessionOf map[*Partition]*brokerSession
	brokers   map[string]*brokerSession // by address
}

// brokerSession is the incremental fetch session with one destination broker, together with the idle partitions in that session. It is
// polled to detect leader changes and writes that have bypassed Lockstep's proxy.
type brokerSession struct {
	session fetchsession.Session
	watched map[partkey.Key]*Partition

	parts []*Partition // the partitions of the next request, by their index in the request
	want  []fetchsession.Partition
	high  map[int]int64 // the high watermarks in the last response, by the same index
	err   error
}

// WatchDirect polls the destination for leader changes and for writes that have bypassed the proxy, until ctx ends. refresh is the mirror's
// refresh interval. It watches the partitions of e and of any further engines given, which must share e's connections.
func (e *Engine) WatchDirect(ctx context.Context, refresh time.Duration, others ...*Engine) {
	w := &directWatcher{
		Engine:    e,
		cursors:   map[*Engine]*active.Cursor{e: new(active.Cursor)},
		unwatched: map[*Partition]struct{}{},
		read:      map[*Partition]pipeline.ForeignRange{},
		unread:    map[*Partition]unreadRange{},
		sessionOf: map[*Partition]*brokerSession{},
		brokers:   map[string]*brokerSession{},
	}
	for _, other := range others {
		w.cursors[other] = new(active.Cursor)
	}
	for every := min(directPollInterval, max(refresh, time.Second)); backoff.Sleep(ctx, every); {
		w.collectChanges()
		w.planRequests(ctx, time.Now().Add(-every))
		var fetches sync.WaitGroup
		for addr, b := range w.brokers {
			fetches.Go(func() { b.fetch(ctx, e, addr) })
		}
		fetches.Wait()
		for addr, b := range w.brokers {
			w.handleResponse(ctx, b)
			if len(b.watched) == 0 && !e.isDestBroker(addr) {
				delete(w.brokers, addr)
			}
		}
	}
}

func (e *Engine) isDestBroker(addr string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.dest != nil && slices.Contains(slices.Collect(maps.Values(e.dest.Brokers)), addr)
}

// Unwatched returns the topics for which the caller must poll the destination's metadata to notice a new leader. It leaves out a topic if
// the Fetch requests of [Engine.WatchDirect] already cover all of its partitions.
func (e *Engine) Unwatched() (topics []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for topic, n := range e.topics {
		if e.watched[topic] != n {
			topics = append(topics, topic)
		}
	}
	return topics
}

func (w *directWatcher) collectChanges() {
	var changed []*Partition
	lost := false
	for e, seen := range w.cursors {
		more, gone := e.Changed(seen)
		changed = append(changed, more...)
		lost = lost || gone
	}
	if lost {
		changed = slices.AppendSeq(changed, maps.Keys(w.read))
		for p := range w.sessionOf {
			if p.removed() {
				changed = append(changed, p)
			}
		}
	}
	for _, p := range changed {
		w.release(p)
	}
}

// removed reports whether the partition's engine no longer runs it.
func (p *Partition) removed() bool { return p.eng.Partition(p.topic, p.partition) != p }

// release moves a partition from its fetch session to the set unwatched. The next poll then decides anew whether to fetch the partition,
// and at which offset.
func (w *directWatcher) release(p *Partition) {
	w.unwatched[p] = struct{}{}
	if b := w.sessionOf[p]; b != nil {
		b.session.UnmarkIdle(p.Key())
		delete(b.watched, p.Key())
		delete(w.sessionOf, p)
		w.count(p, -1)
	}
}

func (w *directWatcher) count(p *Partition, by int) {
	p.eng.mu.Lock()
	defer p.eng.mu.Unlock()
	addCount(p.eng.watched, p.topic, by)
}

// planRequests chooses the partitions to add to the fetch sessions with the destination's brokers, in order to detect writes that bypass
// the proxy. It chooses those that the mirror has not written to after the given time.
func (w *directWatcher) planRequests(ctx context.Context, since time.Time) {
	ctx, cancel := transit.WithTimeout(ctx, directTimeout)
	defer cancel()
	planned := map[partkey.Key]bool{}
	for p := range w.unwatched {
		_, dst := p.leaders()
		now := p.pipe.Snapshot()
		if !w.inspectForeignRange(ctx, p, dst, now.Foreign) {
			continue
		}
		if !now.Running || p.removed() {
			delete(w.unwatched, p) // when the partition resumes, collectChanges adds it again
			delete(w.read, p)
			continue
		}
		read, ok := w.read[p]
		if !ok || read.From != now.Expected {
			read.To = now.Expected
			delete(w.read, p)
		}
		if !dst.Known || dst.Broker < 0 {
			continue // The partition has no leader on the destination.
		}
		if now.InFlight || !now.LastAppend.Before(since) {
			// The mirror is writing to the partition. The base offset in each Produce response shows whether somebody else has written too,
			// so no fetch is needed.
			continue
		}
		b := w.brokers[dst.Addr]
		if b == nil {
			b = &brokerSession{watched: map[partkey.Key]*Partition{}}
			w.brokers[dst.Addr] = b
		}
		if planned[p.Key()] || b.watched[p.Key()] != nil {
			// The partition is passing from one mirror to another, and is still watched for the old mirror. A later poll adds it for the
			// new mirror.
			continue
		}
		planned[p.Key()] = true
		b.parts = append(b.parts, p)
		b.want = append(b.want, fetchsession.Partition{
			Topic:       p.topic,
			TopicID:     dst.ID,
			Partition:   p.partition,
			Offset:      read.To,
			LeaderEpoch: dst.Epoch,
			LastEpoch:   -1,
			MaxBytes:    1,
		})
	}
	if len(w.unwatched) == 0 {
		w.unwatched = map[*Partition]struct{}{} // a map that was once large stays slow to iterate over
	}
}

// unreadRange is a range of offsets that another writer has appended to a destination partition, and that Lockstep has so far failed to
// read. It is kept, with the number of tries, so that the check for clients' direct writes can be retried.
type unreadRange struct {
	pipeline.ForeignRange
	tries int
}

// inspectForeignRange checks whether a client has written directly to the destination's partition. newest is the latest range of offsets in
// which the mirror has found batches that it didn't expect, or nil. The function reads these batches and looks for a client's records. The
// result is false if the read has failed and must be tried again.
func (w *directWatcher) inspectForeignRange(ctx context.Context, p *Partition, dst conns.Leader, newest *pipeline.ForeignRange) bool {
	u, due := w.unread[p]
	delete(w.unread, p)
	if p.incidents.lastForeign.Swap(newest) != newest {
		if !due {
			u.ForeignRange = *newest
		}
		u.From = min(u.From, newest.From)
		u.To = max(u.To, newest.To)
		due = true
	}
	if !due || p.readForeign(ctx, dst, u.From, u.To) {
		return true
	}
	u.tries++
	if u.tries < directTries {
		w.unread[p] = u
		w.RefreshDest()
		return false
	}
	// The batches could not be read, so they are reported as a client's write. A needless alarm is better than a missed one.
	p.reportDirectWrite()
	return true
}

var errIncompleteResponse = errors.New("the answer says nothing about the partitions that it leaves out")

// fetch sends one Fetch request to the broker, unless the session has no partitions.
func (b *brokerSession) fetch(ctx context.Context, e *Engine, addr string) {
	b.high = map[int]int64{}
	b.err = errIncompleteResponse
	if len(b.want)+len(b.watched) == 0 {
		return
	}
	ctx, cancel := transit.WithTimeout(ctx, directTimeout)
	defer cancel()
	b.err = e.dst.With(ctx, addr, func(c *kconn.Conn) error {
		v, err := c.Version(int16(kmsg.Fetch), 4, b.session.MaxVersion(b.want))
		if err != nil {
			return err
		}
		req := kmsg.NewFetchRequest()
		resp := kmsg.NewFetchResponse()
		req.Version = v
		req.ReplicaID = -1
		req.MaxBytes = 1
		resp.Version = v
		b.session.BuildRequest(&req, b.want, time.Now())
		buf, err := c.RoundTripRaw(ctx, int16(kmsg.Fetch), v, net.Buffers{req.AppendTo(nil)}, 0)
		if err != nil {
			return err
		}
		defer buf.Release()
		if err := resp.ReadFrom(buf.Bytes()); err != nil {
			return err
		}
		if resp.ErrorCode != 0 || b.session.Lost(&resp) || kconn.Throttled(&resp) {
			return errIncompleteResponse
		}
		return b.session.Read(&resp, func(i int, a *fetchsession.PartitionResponse) {
			if a.ErrorCode == 0 {
				b.high[i] = a.HighWatermark
			} else {
				e.RefreshDest()
			}
		})
	})
}

// handleResponse processes a destination broker's Fetch response. It inspects the partitions that have new batches, and keeps the others in
// the fetch session. For a partition that drops out of the session, only the regular Metadata requests can reveal a new leader.
func (w *directWatcher) handleResponse(ctx context.Context, b *brokerSession) {
	parts := b.parts
	b.parts = nil
	b.want = nil
	if b.err != nil {
		if len(b.watched) > 0 {
			w.RefreshDest()
		}
		for _, p := range b.watched {
			w.release(p)
		}
		return
	}
	ctx, cancel := transit.WithTimeout(ctx, directTimeout)
	defer cancel()
	for i := range b.session.Len() {
		q := b.session.Requested(i)
		if i >= len(parts) {
			parts = append(parts, b.watched[partkey.Of(q.Topic, q.Partition)])
			w.release(parts[i])
		}
		p := parts[i]
		high, reported := b.high[i]
		if same, ok := b.session.Unchanged(i); ok {
			high, reported = same.HighWatermark, true
		}
		switch {
		case b.session.AtEnd(i):
			b.session.MarkIdle(i)
			b.watched[p.Key()] = p
			w.sessionOf[p] = b
			delete(w.unwatched, p)
			w.count(p, 1)
		case reported && high > q.Offset:
			w.readNewBatches(ctx, p, q.Offset, high)
		}
	}
}

// readNewBatches reads the batches that another writer has newly appended after a partition's last mirrored batch.
func (w *directWatcher) readNewBatches(ctx context.Context, p *Partition, from, to int64) {
	read, ok := w.read[p]
	if !ok {
		read.From = from
	}
	// If the mirror has meanwhile written another batch to the partition, there is no need to read the log now. The base offset in that
	// Produce response has revealed the unexpected batches too.
	if _, dst := p.leaders(); p.pipe.Snapshot().Expected == read.From && p.readForeign(ctx, dst, from, to) {
		w.read[p] = pipeline.ForeignRange{From: read.From, To: to}
		p.pipe.ReportForeignRange(dst, read.From, to)
	}
}

var errDirect = errors.New("a record was written past the proxy")

// readForeign reads the destination's log between two offsets, and reports a direct write if it finds a client's record. It returns false
// if the read has failed.
func (p *Partition) readForeign(ctx context.Context, dst conns.Leader, from, to int64) bool {
	found := false
	err := p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		err := conns.ReadBatches(ctx, c, dst.Target(p.topic, p.partition), from, to, func(b protocol.Batch) error {
			if _, stamped := b.ReadStamp(); !stamped && !b.IsControl() {
				return errDirect
			}
			return nil
		})
		found = errors.Is(err, errDirect)
		if found {
			return nil // the connection can be used again
		}
		return err
	})
	if found {
		p.reportDirectWrite()
	}
	return err == nil
}

func (p *Partition) reportDirectWrite() {
	p.incidents.direct.Store(new(time.Now()))
	p.activity.Touch()
}
