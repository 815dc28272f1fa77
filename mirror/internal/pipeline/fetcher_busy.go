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
	partner       atomic.Pointer[fetcher]
	started       sync.WaitGroup
	offeredBackAt time.Time // when the partner last looked for partitions to offer back

	offerMu sync.Mutex
	offers  map[*Pipeline]struct{}
}

// withPartner yields the fetcher, and the partner that it has started.
func (f *fetcher) withPartner(yield func(*fetcher) bool) {
	if b := f.partner.Load(); yield(f) && b != nil {
		yield(b)
	}
}

// offerToPartner runs after a response. A fetcher with many idle partitions offers its partner the partitions that got records, and starts
// the partner if necessary. A partner offers idle partitions back instead. The partner ends with ctx.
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

// takeOffers takes over the pipelines that the partner has offered. It skips pipelines that have been assigned to another fetcher
// meanwhile.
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

// assignedPipelines returns the pipelines that this fetcher serves itself, without those that its partner serves.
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
