package pipeline

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A broker reads all of a session for each request, so a few busy partitions would make it read thousands of quiet ones
// hundreds of times a second. A fetcher with a crowded session therefore starts a partner, and offers it the partitions that
// get records. The partner offers back those that have long been quiet.
//
// Each takes an offer only between two of its own requests. Until then the other goes on fetching the partition, so
// no record waits for the end of a long poll.

const (
	// crowded is the number of quiet partitions that cost a broker about as long as tricklePace.
	crowded = 256
	// busyFor is how long a partition stays with the partner after its last record, at least.
	busyFor = 10 * time.Second
)

// partnership is a fetcher's part in this.
type partnership struct {
	partner  atomic.Pointer[fetcher]
	started  sync.WaitGroup
	returned time.Time // when the partner last looked for partitions to offer back

	offerMu sync.Mutex
	offers  map[*Pipeline]struct{}
}

// withPartner yields the fetcher, and the partner that it has started.
func (f *fetcher) withPartner(yield func(*fetcher) bool) {
	if b := f.partner.Load(); yield(f) && b != nil {
		yield(b)
	}
}

// trade makes the offers that follow from an answer. Its partner ends with ctx.
func (f *fetcher) trade(ctx context.Context, list []asked, now time.Time) {
	if f.routed != &f.brokerLoop {
		f.offerBack(now)
		return
	}
	if !f.mayKeep || f.session.Kept() < crowded {
		return
	}
	for i := range list {
		if !list[i].fed {
			continue
		}
		b := f.partner.Load()
		if b == nil {
			b = newFetcher(f.ws, laneKey{broker: f.broker, level: f.level}, f.addr)
			b.routed = &f.brokerLoop
			b.returned = now
			b.partner.Store(f)
			f.partner.Store(b)
			f.started.Go(func() { b.run(ctx) })
		}
		b.lanes.Store(f.lanes.Load())
		b.offer(list[i].p)
	}
}

func (f *fetcher) offerBack(now time.Time) {
	if now.Sub(f.returned) < busyFor {
		return
	}
	f.returned = now
	for _, s := range f.sleepers {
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

// takeOffers leaves out the pipelines that a routing has given to others meanwhile.
func (f *fetcher) takeOffers() {
	f.offerMu.Lock()
	offers := f.offers
	f.offers = nil
	f.offerMu.Unlock()
	for p := range offers {
		p.mu.Lock()
		if p.seats[fetcherSeat].loop == &f.partner.Load().brokerLoop {
			p.move(fetcherSeat, &f.brokerLoop)
		}
		p.mu.Unlock()
	}
}

// seated returns the pipelines that this fetcher serves, and not its partner.
func (f *fetcher) seated() (ps []*Pipeline) {
	for _, p := range f.partitions() {
		p.mu.Lock()
		if p.seats[fetcherSeat].loop == &f.brokerLoop {
			ps = append(ps, p)
		}
		p.mu.Unlock()
	}
	return ps
}
