package pipeline

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A broker reads every partition of a fetch session for each request. So a few busy partitions would make the broker read thousands of idle
// partitions hundreds of times a second. A fetcher with many idle partitions therefore starts a second fetcher, its partner, and offers the
// partner the partitions that get records. The partner offers back the partitions that have long been idle.
//
// A fetcher accepts an offer only between two of its own requests. Until then, the offering fetcher keeps fetching the partition, so no
// record waits for the end of a long poll.

const (
	// manyPartitions is the number of idle partitions from which a fetch session counts as large. A broker needs about smallResponsePace to
	// read that many partitions for each request.
	manyPartitions = 256
	// busyFor is the minimum time for which a partition stays with the partner fetcher after the partition's last record.
	busyFor = 10 * time.Second
)

// partnerState connects a fetcher with its partner, a second fetcher for the same source broker. The two pass partitions to each other, so
// that busy partitions don't share a fetch session with many idle ones.
type partnerState struct {
	partner atomic.Pointer[fetcher]
	started sync.WaitGroup
	// offeredBackAt is used by the fetcher for busy partitions. It is when that fetcher last looked for partitions that have become idle,
	// to return them to the original fetcher.
	offeredBackAt time.Time

	offerMu sync.Mutex
	offers  map[*Pipeline]struct{}
}

// withPartner yields f, and then f's partner if there is one. The partner is a second fetcher for the same broker, which takes over the
// busy partitions.
func (f *fetcher) withPartner(yield func(*fetcher) bool) {
	if b := f.partner.Load(); yield(f) && b != nil {
		yield(b)
	}
}

// offerToPartner keeps busy partitions out of a fetch session with many idle ones, and runs after each response. If f has many idle
// partitions, it offers the partitions that got records to a second fetcher, its partner. The partner is started if necessary, and ends
// with ctx. If f is itself that second fetcher, it offers the first fetcher the partitions that have become idle.
func (f *fetcher) offerToPartner(ctx context.Context, list []fetchPart, now time.Time) {
	if f.routed != &f.brokerLoop {
		f.offerBack(now)
		return
	}
	if !f.mayAddIdle || f.session.NumIdle() < manyPartitions {
		return
	}
	for i := range list {
		if !list[i].gotRecords {
			continue
		}
		b := f.partner.Load()
		if b == nil {
			b = newFetcher(f.ws, laneKey{broker: f.broker, level: f.level}, f.addr)
			b.routed = &f.brokerLoop
			b.offeredBackAt = now
			b.partner.Store(f)
			f.partner.Store(b)
			f.started.Go(func() { b.run(ctx) })
		}
		b.lanes.Store(f.lanes.Load())
		b.offer(list[i].p)
	}
}

func (f *fetcher) offerBack(now time.Time) {
	if now.Sub(f.offeredBackAt) < busyFor {
		return
	}
	f.offeredBackAt = now
	for _, s := range f.idlePartitions {
		if now.Sub(s.since) >= busyFor {
			f.partner.Load().offer(s.p)
		}
	}
}

func (f *fetcher) offer(p *Pipeline) {
	f.offerMu.Lock()
	defer f.offerMu.Unlock()
	if f.offers == nil {
		f.offers = map[*Pipeline]struct{}{}
	}
	f.offers[p] = struct{}{}
	f.wake.Wake()
}

// takeOffers takes over the partitions that f's partner wants to hand over. The partner is another fetcher for the same broker: one of the
// two serves the busy partitions, and the other the idle ones. A partition that has left the partner since the offer is skipped.
func (f *fetcher) takeOffers() {
	f.offerMu.Lock()
	offers := f.offers
	f.offers = nil
	f.offerMu.Unlock()
	for p := range offers {
		p.mu.Lock()
		if p.assignments[fetcherSide].loop == &f.partner.Load().brokerLoop {
			p.moveTo(fetcherSide, &f.brokerLoop)
		}
		p.mu.Unlock()
	}
}

// assignedPipelines returns the pipelines that f fetches for. If f divides its partitions with a second fetcher, that fetcher's share is
// left out.
func (f *fetcher) assignedPipelines() (ps []*Pipeline) {
	for _, p := range f.partitions() {
		p.mu.Lock()
		if p.assignments[fetcherSide].loop == &f.brokerLoop {
			ps = append(ps, p)
		}
		p.mu.Unlock()
	}
	return ps
}
