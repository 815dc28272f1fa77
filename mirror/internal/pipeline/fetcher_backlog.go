package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ranges"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// An answer holds its memory while it travels, and all other partitions of its fetcher wait for it. So one from a distant
	// broker is sized to last answerTrips round trips. It has a least size, because its last batch is cut off and wasted.
	answerTrips  = 8
	leastBatches = 15
	leastAnswer  = 1<<20 - 16<<10
	// Large batches would waste too much of that. A limit below their size gets one of them, and nothing of the next.
	largeBatch  = 192 << 10
	singleBatch = 128 << 10
)

// backlogs is what a fetcher's answers from a distant broker have shown.
type backlogs struct {
	fit     int32         // bounds the next answer; 0 for a broker that is near
	behind  bool          // the last answer has left records behind, and the link counts that
	skipped bool          // it has had no room for a partition that lags
	best    int           // the most bytes in a round trip during this backlog
	capped  bool          // answers take several round trips, and TCP's slow start is over
	stalled time.Duration // for how long the last answer has waited for memory
	heavy   heaviest
}

// heaviest is the partition that has got the most of an answer, among those with more to come.
type heaviest struct {
	p            *Pipeline
	bytes, batch int          // of its records, and of their first batch
	plan         *ranges.Plan // nil unless the rest is worth ranges
}

// weigh looks at one partition's part of an answer.
func (f *fetcher) weigh(q *asked, a *fetchsession.Answer) {
	if f.fit == 0 || len(a.RecordBatches) <= f.heavy.bytes {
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
	f.heavy = heaviest{p: q.p, bytes: len(a.RecordBatches), batch: len(first)}
	if plan := ranges.New(a.RecordBatches); plan != nil && plan.Bytes(a.LastStableOffset-end.next) >= aheadFrom && q.p.starves() {
		f.heavy.plan = plan
	}
}

// sizeFor is called before each request.
func (f *fetcher) sizeFor(rtt time.Duration) {
	f.stalled = 0
	f.heavy = heaviest{}
	if rtt <= f.ws.Tuning.FarAway {
		f.fit = 0
	} else if f.fit == 0 {
		f.fit = singleBatch // nothing is known of the batches yet
	}
}

// measure takes in how long the last answer took. That tells something only if the broker had its records at hand, as it
// has after an answer that left some behind.
func (f *fetcher) measure(list []asked, took, rtt time.Duration) {
	each := perTrip(f.brought, took, rtt)
	atHand := f.behind
	f.skipped = f.fit > 0 && slices.ContainsFunc(list, func(a asked) bool { return a.spec.lags && !a.fed })
	// The response has left records on the source if a partition has more to come (heavy), if a lagging one got nothing (skipped), or
	// if its size (brought) has reached the limit. That is a backlog only at a distant broker (fit > 0), and only if the response was not
	// small. Without a backlog, its time says nothing about the connection's speed, so the measurements begin anew.
	leftBehind := f.heavy.p != nil || f.skipped || f.brought >= max(int(f.fit), leastAnswer)
	full := f.fit > 0 && leftBehind && f.brought >= largeBatch/2
	f.setBehind(full)
	if !full {
		f.fit = max(f.fit, leastAnswer)
		f.best = 0
		f.capped = false
		return
	}
	// While an answer waits for memory, an unknown part of it arrives in the socket's buffer.
	if f.stalled < rtt {
		f.capped = each < f.best*7/4 && (took > rtt*7/4 || f.capped)
	}
	f.best = max(f.best, each)
	narrow := f.capped && f.best <= tcpwindow.Small
	f.fit = int32(min(max(answerTrips*each, leastAnswer, leastBatches*f.heavy.batch), farBytes))
	if f.heavy.batch >= max(largeBatch, f.best/2) && (narrow || took > rtt*7/4) {
		f.fit = singleBatch
	}
	if atHand {
		f.changeLink(func(l *link) {
			l.resize(perTrip(f.brought, took-f.stalled, rtt))
			if narrow {
				l.widen(time.Now())
			}
			l.sawAnswer(f.brought, took, rtt, time.Now())
		})
	}
}

func (f *fetcher) setBehind(behind bool) {
	f.changeLink(func(l *link) {
		if behind && !f.behind {
			l.behind++
		} else if f.behind && !behind {
			l.behind--
		}
		l.age(time.Now())
	})
	f.behind = behind
}

// handOver has the heaviest partition read in ranges, if the window limits it and they would be faster. The reader ends with ctx.
func (f *fetcher) handOver(ctx context.Context, truncates bool) {
	h, share := f.heavy, 0
	if h.plan == nil || !f.capped {
		return
	}
	f.changeLink(func(l *link) {
		// Many fetchers with several backlogs each are about to get further lanes, which waste nothing. If they all began
		// ranges first, those would use up the memory, and the link would back off instead of widening.
		if !f.skipped || l.behind+l.readers < widenFrom {
			share = l.share(time.Now())
		}
	})
	// A range holds its memory for about four round trips, while it travels and waits for those before it.
	expected := min(share*min(h.plan.Size(), f.best), int(f.ws.Memory[f.level].Limit/4))
	if share >= leastShare && expected > f.best*3/2 && h.p.beginRanges() {
		f.changeLink(func(l *link) { l.readers++ })
		f.setBehind(false)
		r := newReader(f, h.p, h.plan, truncates)
		f.started.Go(func() { r.run(ctx) })
	}
}

// markAwaited keeps a partition that changes its lane during a long answer from being fetched twice.
func (f *fetcher) markAwaited(list []asked, from, to *fetcher) {
	for i := 0; f.behind && i < len(list); i++ {
		list[i].p.awaited.CompareAndSwap(from, to)
	}
}

// awaitedBeside is false for a partition that has got another priority or its wave's own lanes, because that is in a hurry.
func (f *fetcher) awaitedBeside(p *Pipeline) bool {
	other := p.awaited.Load()
	return other != nil && other.link == f.link && other.ws == f.ws
}
