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

// A busy partition notices a write past the proxy with its next batch, and a new leader too. An idle one never would.
// So a fetch session at each of the destination's brokers keeps the idle ones at their ends, and its answers name those
// to which either has happened. For the verdict, only records without a stamp count: neither a marker nor a late write of
// Lockstep's own is somebody else's loss. In a compacted log a late write counts too, because the cleaner would keep it in
// place of a live record (H1).

const (
	// directEvery is how often the sessions are asked, unless the mirror's refresh interval is shorter. A new leader
	// may have lost the end of an idle log (F4b).
	directEvery = 3 * time.Second
	directLimit = 5 * time.Second // for the questions to one broker
	// directTries outlast an election. The stretch mostly holds only the marker of a transaction that a failback has ended.
	directTries = 3
)

// incidents holds what the verdict says about a partition's past. It needs no lock.
type incidents struct {
	direct, removed atomic.Pointer[time.Time]
	read            atomic.Pointer[pipeline.Stretch] // the newest one of another writer that the watch has seen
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

// watch belongs to the goroutine of [Engine.WatchDirect].
type watch struct {
	*Engine // any of them, for what they share
	seen    map[*Engine]*active.Cursor
	open    map[*Partition]struct{}         // those that may flow, and that no session keeps
	read    map[*Partition]pipeline.Stretch // what is read already behind the last mirrored batch, if anything
	unread  map[*Partition]unread
	keeper  map[*Partition]*brokerWatch
	brokers map[string]*brokerWatch // by address
}

// brokerWatch is the session at one broker.
type brokerWatch struct {
	session fetchsession.Session
	kept    map[partkey.Key]*Partition

	parts []*Partition // those of the next request, by their index in it
	want  []fetchsession.Partition
	high  map[int]int64 // what the answer has said of them
	err   error
}

// WatchDirect looks for writes past the proxy and for new leaders until ctx ends. refresh is the mirror's refresh interval.
// The same sessions serve the engines that run beside e.
func (e *Engine) WatchDirect(ctx context.Context, refresh time.Duration, beside ...*Engine) {
	w := &watch{
		Engine:  e,
		seen:    map[*Engine]*active.Cursor{e: new(active.Cursor)},
		open:    map[*Partition]struct{}{},
		read:    map[*Partition]pipeline.Stretch{},
		unread:  map[*Partition]unread{},
		keeper:  map[*Partition]*brokerWatch{},
		brokers: map[string]*brokerWatch{},
	}
	for _, other := range beside {
		w.seen[other] = new(active.Cursor)
	}
	for every := min(directEvery, max(refresh, time.Second)); backoff.Sleep(ctx, every); {
		w.takeChanges()
		w.plan(ctx, time.Now().Add(-every))
		var asking sync.WaitGroup
		for addr, b := range w.brokers {
			asking.Go(func() { b.ask(ctx, e, addr) })
		}
		asking.Wait()
		for addr, b := range w.brokers {
			w.take(ctx, b)
			if len(b.kept) == 0 && !e.isDestBroker(addr) {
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

// Unwatched returns the topics with a partition here of whose new leader on the destination only metadata would tell.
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

func (w *watch) takeChanges() {
	var changed []*Partition
	lost := false
	for e, seen := range w.seen {
		more, gone := e.Changed(seen)
		changed = append(changed, more...)
		lost = lost || gone
	}
	if lost {
		changed = slices.AppendSeq(changed, maps.Keys(w.read))
		for p := range w.keeper {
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

// release makes the next round look at a partition.
func (w *watch) release(p *Partition) {
	w.open[p] = struct{}{}
	if b := w.keeper[p]; b != nil {
		b.session.Release(p.Key())
		delete(b.kept, p.Key())
		delete(w.keeper, p)
		w.count(p, -1)
	}
}

func (w *watch) count(p *Partition, by int) {
	p.eng.mu.Lock()
	defer p.eng.mu.Unlock()
	count(p.eng.watched, p.topic, by)
}

// plan puts the open partitions that have been idle since a time into the next requests.
func (w *watch) plan(ctx context.Context, since time.Time) {
	ctx, cancel := transit.WithTimeout(ctx, directLimit)
	defer cancel()
	planned := map[partkey.Key]bool{}
	for p := range w.open {
		_, dst := p.leaders()
		now := p.pipe.Snapshot()
		if !w.judge(ctx, p, dst, now.Foreign) {
			continue
		}
		if !now.Flowing || p.removed() {
			delete(w.open, p) // its next start is a change
			delete(w.read, p)
			continue
		}
		read, ok := w.read[p]
		if !ok || read.From != now.Expected {
			read.To = now.Expected
			delete(w.read, p)
		}
		if !dst.Known || dst.Broker < 0 {
			continue // There is no leader to ask.
		}
		if now.InFlight || !now.LastAppend.Before(since) {
			continue // The partition is busy, so the responses to its own writes tell of other writers.
		}
		b := w.brokers[dst.Addr]
		if b == nil {
			b = &brokerWatch{kept: map[partkey.Key]*Partition{}}
			w.brokers[dst.Addr] = b
		}
		if planned[p.Key()] || b.kept[p.Key()] != nil { // it is changing hands, and the next round sees the other one end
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
	if len(w.open) == 0 {
		w.open = map[*Partition]struct{}{} // a map that was once large stays slow to walk
	}
}

// unread is a stretch of another writer that could not be read yet.
type unread struct {
	pipeline.Stretch
	tries int
}

// judge reads a partition's newest stretch of another writer, which may be nil. It returns false if the next round must try again.
func (w *watch) judge(ctx context.Context, p *Partition, dst conns.Leader, newest *pipeline.Stretch) bool {
	u, due := w.unread[p]
	delete(w.unread, p)
	if p.past.read.Swap(newest) != newest {
		if !due {
			u.Stretch = *newest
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
	p.writtenPast() // a needless alarm is better than a missed one
	return true
}

var errUnvouched = errors.New("the answer says nothing about the partitions that it leaves out")

// ask sends one request, if there is anything to ask.
func (b *brokerWatch) ask(ctx context.Context, e *Engine, addr string) {
	b.high = map[int]int64{}
	b.err = errUnvouched
	if len(b.want)+len(b.kept) == 0 {
		return
	}
	ctx, cancel := transit.WithTimeout(ctx, directLimit)
	defer cancel()
	b.err = e.dst.With(ctx, addr, func(c *kconn.Conn) error {
		v, err := c.Version(int16(kmsg.Fetch), 4, b.session.Newest(b.want))
		if err != nil {
			return err
		}
		req := kmsg.NewFetchRequest()
		resp := kmsg.NewFetchResponse()
		req.Version = v
		req.ReplicaID = -1
		req.MaxBytes = 1
		resp.Version = v
		b.session.Fill(&req, b.want, time.Now())
		buf, err := c.RoundTripRaw(ctx, int16(kmsg.Fetch), v, net.Buffers{req.AppendTo(nil)}, 0)
		if err != nil {
			return err
		}
		defer buf.Release()
		if err := resp.ReadFrom(buf.Bytes()); err != nil {
			return err
		}
		if resp.ErrorCode != 0 || b.session.Lost(&resp) || kconn.Throttled(&resp) {
			return errUnvouched
		}
		return b.session.Read(&resp, func(i int, a *fetchsession.Answer) {
			if a.ErrorCode == 0 {
				b.high[i] = a.HighWatermark
			} else {
				e.RefreshDest()
			}
		})
	})
}

// take acts on an answer. The metadata poll covers whatever no session keeps afterwards.
func (w *watch) take(ctx context.Context, b *brokerWatch) {
	parts := b.parts
	b.parts = nil
	b.want = nil
	if b.err != nil {
		if len(b.kept) > 0 {
			w.RefreshDest()
		}
		for _, p := range b.kept {
			w.release(p)
		}
		return
	}
	ctx, cancel := transit.WithTimeout(ctx, directLimit)
	defer cancel()
	for i := range b.session.Len() {
		q := b.session.Asked(i)
		if i >= len(parts) {
			parts = append(parts, b.kept[partkey.Of(q.Topic, q.Partition)])
			w.release(parts[i])
		}
		p := parts[i]
		high, told := b.high[i]
		if same, ok := b.session.Unchanged(i); ok {
			high, told = same.HighWatermark, true
		}
		switch {
		case b.session.AtEnd(i):
			b.session.Keep(i)
			b.kept[p.Key()] = p
			w.keeper[p] = b
			delete(w.open, p)
			w.count(p, 1)
		case told && high > q.Offset:
			w.readBehind(ctx, p, q.Offset, high)
		}
	}
}

// readBehind reads what has newly come to lie behind a partition's last mirrored batch.
func (w *watch) readBehind(ctx context.Context, p *Partition, from, to int64) {
	read, ok := w.read[p]
	if !ok {
		read.From = from
	}
	// A kept partition may have had a batch of its own since, and the answer to that tells the same.
	if _, dst := p.leaders(); p.pipe.Snapshot().Expected == read.From && p.readForeign(ctx, dst, from, to) {
		w.read[p] = pipeline.Stretch{From: read.From, To: to}
		p.pipe.FoundBehind(dst, read.From, to)
	}
}

var errDirect = errors.New("a record was written past the proxy")

// readForeign notes whether a stretch holds a client's record. It returns false if that is still unknown.
func (p *Partition) readForeign(ctx context.Context, dst conns.Leader, from, to int64) bool {
	found := false
	err := p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		err := conns.ReadBatches(ctx, c, dst.Of(p.topic, p.partition), from, to, func(b protocol.Batch) error {
			if _, stamped := b.ReadStamp(); !stamped && !b.IsControl() {
				return errDirect
			}
			return nil
		})
		found = errors.Is(err, errDirect)
		if found {
			return nil // the connection is well
		}
		return err
	})
	if found {
		p.writtenPast()
	}
	return err == nil
}

func (p *Partition) writtenPast() {
	p.past.direct.Store(new(time.Now()))
	p.member.Touch()
}
