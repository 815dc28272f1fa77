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
// The verdict counts only records that the mirror has not written. It ignores transaction markers and the mirror's own delayed writes,
// because they contain no data that a client could lose. In a compacted log a delayed write matters too, because the log cleaner would keep
// it in place of a visible record (H1).

const (
	// directPollInterval is how often each fetch session is polled, unless the mirror's refresh interval is shorter. The poll also detects
	// a new leader, which may have lost the end of an idle log (F4b).
	directPollInterval = 3 * time.Second
	directTimeout      = 5 * time.Second // for the requests to one broker
	// directTries is how often the engine tries to read another writer's batches. If all tries fail, the engine assumes that a client has
	// bypassed the proxy. The tries last longer than a leader election, because the batches are usually harmless: just the marker of a
	// transaction that a failback has ended.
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
	*Engine   // any of the watched engines; they share their connections
	cursors   map[*Engine]*active.Cursor
	unwatched map[*Partition]struct{} // partitions that may be copying, and are in no fetch session
	// read holds, for each partition, the range of other writers' batches after the last mirrored batch that has already been read.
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
// refresh interval. The same fetch sessions also cover the engines in others, which share e's connections.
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

// Unwatched returns the topics that have a partition in no fetch session of WatchDirect. For these topics, only a metadata poll can detect
// a new leader on the destination.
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

// release removes a partition from its fetch session, so that the next round checks the partition again.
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

// planRequests adds partitions to the next Fetch requests. It picks the partitions that are in no fetch session, and have appended nothing
// after the time since.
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
			continue // The partition is busy, so the responses to its own writes reveal other writers.
		}
		b := w.brokers[dst.Addr]
		if b == nil {
			b = &brokerSession{watched: map[partkey.Key]*Partition{}}
			w.brokers[dst.Addr] = b
		}
		if planned[p.Key()] || b.watched[p.Key()] != nil {
			// The partition is moving between two engines. The next round sees that the old engine has removed it.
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

// inspectForeignRange reads the batches that another writer has appended to a partition, to find out whether they contain a client's
// records. newest is the latest such range, and may be nil. It returns false if the next round must try again.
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

// handleResponse processes a broker's Fetch response. Partitions that are in no fetch session afterwards are covered by the metadata poll.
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
	// The mirror may have written another batch to the partition meanwhile. The read is then skipped, because the Produce response reveals
	// the other writer too.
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
