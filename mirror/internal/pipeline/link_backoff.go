package pipeline

import (
	"context"
	"time"
)

// The source serves applications, which come before the mirror. So the mirror halves its connections to a broker whenever they harm others,
// or bring no more bytes. It takes them back step by step.

const (
	// backOffFor is how long the mirror keeps to fewer connections. Afterwards, their number doubles in each regrowEvery.
	backOffFor  = time.Minute
	regrowEvery = 10 * time.Second
	// queuedAfter is the least growth of the responses' delay that shows a queue at the broker.
	queuedAfter = 100 * time.Millisecond
	// queuedInARow is how many responses in a row must show that queue. A pause of the broker delays fewer.
	queuedInARow = 2 * maxBusyConns
	// harmlessConns is a number of connections that can't cause a queue by themselves. By default, a broker has 8 threads for requests, and
	// 10 for reading tiered storage.
	harmlessConns = 8
	// trialPatience is how long a trial connection waits for the broker. Clients are locked out for that long before each halving of the
	// mirror's connections. It covers four round trips to the most distant broker, for TCP, TLS and ApiVersions.
	trialPatience = 3 * time.Second
)

// connBound limits the connections to a source broker after a sign of trouble. The link's lock guards it.
type connBound struct {
	bound int
	// boundsLanes says that bound also limits the fetchers, and not only the connections for ranges. A failed connection doesn't set it. The
	// broker has probably restarted then, and the mirror needs its fetchers to catch up.
	boundsLanes bool
	backedOffAt time.Time // zero while bound doesn't apply
	regrowAt    time.Time

	leastDelay time.Duration // the shortest delay of the backlog's responses
	delayAt    time.Time     // when a delay was last measured
	queued     int           // the responses in a row whose delay was much longer than leastDelay
}

// regrow doubles the limit if that is due, and drops it once it limits nothing.
func (b *connBound) regrow(now time.Time) {
	for !b.backedOffAt.IsZero() && !b.regrowAt.After(now) {
		b.bound *= 2
		b.regrowAt = b.regrowAt.Add(regrowEvery)
		if b.bound >= maxBusyConns {
			b.backedOffAt = time.Time{}
			b.boundsLanes = false
		}
	}
}

// allowed returns the limit, or maxBusyConns if there is none.
func (b *connBound) allowed() int {
	if b.backedOffAt.IsZero() {
		return maxBusyConns
	}
	return b.bound
}

func (l *link) maxConns() int { return min(l.capacity, l.allowed()) }

// backOff halves the connections that a backlog may use, after a request has failed or was throttled. sent is when that request began.
// Requests that began before the last back-off change nothing, because they tell of the trouble that it has already answered. backOff
// reports whether it has changed the limit.
func (l *link) backOff(sent, now time.Time) bool {
	if sent.Before(l.backedOffAt) {
		return false
	}
	l.bound = max(min(l.inUse(), l.allowed())/2, 1)
	l.backedOffAt = now
	l.regrowAt = now.Add(backOffFor)
	l.widenedAt = time.Time{}
	l.closeIdle(now)
	return true
}

// inUse returns the number of connections that carry a backlog.
func (l *link) inUse() int { return l.behind + l.lent }

// giveWay is like backOff, and also ends fetchers. lanes is their number now.
func (l *link) giveWay(lanes int, sent, now time.Time) bool {
	held := min(max(l.inUse()+len(l.idle), lanes), l.allowed())
	if held <= 1 || !l.backOff(sent, now) {
		return false
	}
	l.bound = held / 2
	l.boundsLanes = true
	return true
}

// handleDialError is called when a fetcher can't connect. The cause may be the extra connections that the mirror has opened to the broker
// for a backlog. If there are any, handleDialError reduces their number.
func (l *link) handleDialError(now time.Time) {
	if !l.widenedAt.IsZero() || l.lent+len(l.idle) > 0 {
		l.backOff(now, now)
	}
}

// showsQueue takes the delay of a response that the broker had records for. It reports whether the mirror's requests have long been waiting
// behind each other, at the broker or in the network. More connections then bring no more bytes, and other clients wait in that queue too.
func (l *link) showsQueue(delay, rtt time.Duration, now time.Time) bool {
	if now.Sub(l.delayAt) > estimateLifetime || delay < l.leastDelay {
		l.leastDelay = delay
	}
	l.delayAt = now
	// A queue of at least a round trip holds half of the requests, so half of the connections keep the broker and the network as busy.
	if delay-l.leastDelay < max(l.leastDelay/2, rtt, queuedAfter) || l.inUse() < 2*harmlessConns {
		l.queued = 0
		return false
	}
	l.queued++
	if l.queued < queuedInARow {
		return false
	}
	l.queued = 0
	return true
}

// These are the reasons for which the mirror gives way, as the log says them.
const (
	whyEmpty  = "the broker has not read the records in time, as happens when its readers of tiered storage are busy"
	whyQueued = "more connections only make the requests wait longer"
	whyLimit  = "the broker turns connections away, and the clients need them: raise max.connections.per.ip or max.connections"
)

// giveWay halves the connections to the fetcher's broker. sent is when the request began that has shown the need. A rangeReader may call it
// too.
func (f *fetcher) giveWay(sent time.Time, why string) {
	left := 0
	f.changeLink(func(l *link) {
		if l.giveWay(int(f.lanes.Load()), sent, time.Now()) {
			left = l.bound
		}
	})
	if left > 0 {
		f.ws.Logger.Info("source broker: the mirror uses fewer connections for a while",
			"mirror", f.ws.Mirror, "conn", f.addr, "connections", left, "why", why)
	}
}

// observeDelay gives way if a response's delay shows that the mirror's requests queue. A rangeReader may call it too.
func (f *fetcher) observeDelay(sent time.Time, delay, rtt time.Duration) {
	queues := false
	f.changeLink(func(l *link) { queues = l.showsQueue(delay, rtt, time.Now()) })
	if queues {
		f.giveWay(sent, whyQueued)
	}
}

// makeRoomForClients gives way if the broker turns clients away. It is called after a response, and doesn't block. A rangeReader may call it
// too.
func (f *fetcher) makeRoomForClients(ctx context.Context) {
	extra := f.lanes.Load() > 1
	f.changeLink(func(l *link) { extra = extra || l.lent+len(l.idle) > 0 })
	if !extra || !f.link.limit.TrialIsDue(f.ws.Source) {
		return
	}
	f.started.Go(func() {
		sent := time.Now()
		if f.link.limit.IsReached(ctx, f.ws.Source, f.addr, trialPatience) {
			f.giveWay(sent, whyLimit)
		}
	})
}
