package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ranges"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// These constants size the Fetch responses of a distant broker. A large response occupies much memory, and delays the fetcher's other
	// partitions. So the size limit is what the connection carries in responseTrips round trips. But the broker cuts off a response's last
	// batch, whose bytes are wasted. To keep that waste small, the limit is at least leastBatches batches, and at least minResponseBytes.
	responseTrips    = 8
	leastBatches     = 15
	minResponseBytes = 1<<20 - 16<<10
	// A broker cuts off the last batch of a response, which wastes too much if batches have largeBatch bytes or more. Such batches are
	// fetched with the smaller size limit singleBatch, so the broker returns one whole batch and nothing of the next.
	largeBatch  = 192 << 10
	singleBatch = 128 << 10
)

// backlogStats holds a fetcher's measurements of its recent Fetch responses from a distant source broker. They show whether the fetcher has
// a backlog, and determine the size of the next response.
type backlogStats struct {
	sizeLimit int32 // the size limit of the next response; 0 for a near broker
	// behind says that the last response left records on the source. link.behind counts the fetchers that have this field set.
	behind      bool
	skipped     bool          // the last response had no room for a partition that lags
	bestPerTrip int           // the most bytes received in one round trip since the backlog began
	capped      bool          // responses take several round trips, and TCP's slow start is over
	memoryWait  time.Duration // how long the last response waited for memory
	largest     largestBacklog
}

// largestBacklog describes the partition that got the most bytes in a Fetch response, among the partitions that have more records on the
// source. That partition is the candidate for being fetched over several connections.
type largestBacklog struct {
	p            *Pipeline
	bytes, batch int          // the size of the partition's records, and of the first batch
	plan         *ranges.Plan // nil unless the remaining backlog is worth fetching in parallel ranges
}

// trackLargestBacklog is called for each partition in a Fetch response. Among the partitions that have more records on the source, it
// stores the one with the most bytes in f.largest. That partition may then be fetched over several connections.
func (f *fetcher) trackLargestBacklog(q *fetchPart, a *fetchsession.PartitionResponse) {
	if f.sizeLimit == 0 || len(a.RecordBatches) <= f.largest.bytes {
		return
	}
	end := endOf(a, q.spec.offset)
	available := a.LastStableOffset
	if q.spec.uncommitted || available < 0 {
		available = a.HighWatermark
	}
	if end.next >= available {
		return
	}
	first, _, _ := protocol.NextBatch(a.RecordBatches) // the pipeline reports bad records
	f.largest = largestBacklog{p: q.p, bytes: len(a.RecordBatches), batch: len(first)}
	if plan := ranges.New(a.RecordBatches); plan != nil && plan.Bytes(a.LastStableOffset-end.next) >= minRangeBacklog && q.p.queueIsLow() {
		f.largest.plan = plan
	}
}

// resetSizing clears the measurements of the last response, and is called before each request. It also uses rtt to decide whether the
// broker is distant, because f.sizeLimit limits only the responses of a distant broker.
func (f *fetcher) resetSizing(rtt time.Duration) {
	f.memoryWait = 0
	f.largest = largestBacklog{}
	if rtt <= f.ws.Tuning.FarAway {
		f.sizeLimit = 0
	} else if f.sizeLimit == 0 {
		f.sizeLimit = singleBatch // the size of the batches is not known yet
	}
}

// responseTimes says how long a Fetch has taken.
type responseTimes struct {
	sent  time.Time
	took  time.Duration
	rtt   time.Duration // the connection's shortest round trip
	delay time.Duration // how much later than after rtt the response began to arrive
}

// measure uses the duration of the last response to size the next response and to adjust the number of connections. The duration is
// meaningful only if the broker didn't have to wait for records. That is the case if the previous response left records on the source.
func (f *fetcher) measure(list []fetchPart, t responseTimes) {
	took, rtt := t.took, t.rtt
	each := perTrip(f.responseBytes, took, rtt)
	hadBacklog := f.behind
	gotRecords := slices.ContainsFunc(list, func(a fetchPart) bool { return a.gotRecords })
	switch {
	case f.sizeLimit == 0: // A near broker has only one fetcher.
	case gotRecords:
		f.changeLink(func(l *link) { l.traffic.count(f.responseBytes, f.level == priority.Protected, rtt, time.Now()) })
	case hadBacklog && slices.ContainsFunc(list, func(a fetchPart) bool { return a.withheld }):
		f.giveWay(t.sent, whyEmpty)
	}
	f.skipped = f.sizeLimit > 0 && slices.ContainsFunc(list, func(a fetchPart) bool { return a.spec.lags && !a.gotRecords })
	// Find out whether the fetcher has a backlog. The response has left records on the source if a partition has more to come, if a lagging
	// partition got nothing, or if the response reached its size limit. Only a large response from a distant broker counts, because only
	// distant brokers get more connections and adapted response sizes. Without a backlog, the duration says nothing about the connection's
	// speed, so the measurements are reset.
	leftBehind := f.largest.p != nil || f.skipped || f.responseBytes >= max(int(f.sizeLimit), minResponseBytes)
	full := f.sizeLimit > 0 && leftBehind && f.responseBytes >= largeBatch/2
	f.setBehind(full)
	if !full {
		f.sizeLimit = max(f.sizeLimit, minResponseBytes)
		f.bestPerTrip = 0
		f.capped = false
		return
	}
	// The fetcher may have waited for free memory before it read the response. The response kept arriving in the socket's buffer meanwhile.
	// So after a long wait, the duration doesn't show the connection's speed.
	if f.memoryWait < rtt {
		f.capped = each < f.bestPerTrip*7/4 && (took > rtt*7/4 || f.capped)
	}
	f.bestPerTrip = max(f.bestPerTrip, each)
	narrow := f.capped && f.bestPerTrip <= tcpwindow.Small
	f.sizeLimit = int32(min(max(responseTrips*each, minResponseBytes, leastBatches*f.largest.batch), farBytes))
	if f.largest.batch >= max(largeBatch, f.bestPerTrip/2) && (narrow || took > rtt*7/4) {
		f.sizeLimit = singleBatch
	}
	if hadBacklog {
		f.changeLink(func(l *link) {
			l.resize(perTrip(f.responseBytes, took-f.memoryWait, rtt))
			if narrow {
				l.widen(time.Now())
			}
			l.observeResponse(f.responseBytes, took, rtt, time.Now())
		})
		f.observeDelay(t.sent, t.delay, rtt)
	}
}

func (f *fetcher) setBehind(behind bool) {
	f.changeLink(func(l *link) {
		if behind && !f.behind {
			l.behind++
		} else if f.behind && !behind {
			l.behind--
		}
		l.expire(time.Now())
	})
	f.behind = behind
}

// maybeStartRangeReader starts a rangeReader, which fetches one partition's consecutive offset ranges over several connections. It takes
// the partition with the largest backlog. It does so only if the TCP window caps the throughput of the fetcher's own connection, and
// several connections would be faster. The rangeReader ends with ctx.
func (f *fetcher) maybeStartRangeReader(ctx context.Context, truncates bool) {
	h, share := f.largest, 0
	if h.plan == nil || !f.capped {
		return
	}
	f.changeLink(func(l *link) {
		// If many fetchers have several lagging partitions each, more fetchers are about to be started. That is more efficient than
		// fetching one partition's ranges in parallel, so share stays 0. Parallel ranges would also use up the memory, and the broker would
		// then get fewer connections instead of more.
		if !f.skipped || l.behind+l.readers < widenFrom {
			share = l.share()
		}
	})
	// A range occupies memory for about four round trips, while it is in transit and while it waits for the earlier ranges.
	expected := min(share*min(h.plan.RangeSize(), f.bestPerTrip), int(f.ws.Memory[f.level].Limit/4))
	if share >= minRangeConns && expected > f.bestPerTrip*3/2 && h.p.beginRanges() {
		f.changeLink(func(l *link) { l.readers++ })
		f.setBehind(false)
		r := newRangeReader(f, h.p, h.plan, truncates)
		f.started.Go(func() { r.run(ctx) })
	}
}

// markAwaited records which fetcher has a request in flight for the listed partitions. The caller passes (nil, f) before the request, and
// (f, nil) afterwards. If a partition moves to another fetcher meanwhile, that fetcher doesn't fetch it a second time. markAwaited does
// nothing unless f has a backlog, and so long responses.
func (f *fetcher) markAwaited(list []fetchPart, from, to *fetcher) {
	for i := 0; f.behind && i < len(list); i++ {
		list[i].p.awaitedBy.CompareAndSwap(from, to)
	}
}

// awaitedByOther reports whether the partition's former fetcher still has a Fetch request for it in flight, for which f must wait. It
// returns false if the partition has moved to f because its priority has changed, or because its wave has got its own fetchers. Such a
// partition is urgent. It also returns false if the former fetcher reads from another broker.
func (f *fetcher) awaitedByOther(p *Pipeline) bool {
	other := p.awaitedBy.Load()
	return other != nil && other.link == f.link && other.ws == f.ws
}
