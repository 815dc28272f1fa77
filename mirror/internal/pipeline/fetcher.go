package pipeline

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// fetcher reads partitions from one source broker, over one connection. Partitions with a window have fetchers of their
// own, and those of a distant broker are shared out among several ([Workers.route]).
type fetcher struct {
	brokerLoop
	requests
	partnership
	backlogs
	link    *link
	voucher voucher // quiet.go
	pace    pacer
	lanes   atomic.Int32 // how many connections read from the broker; 0 means one
	windows atomic.Bool  // it serves the partitions that have a window
	dialled atomic.Bool  // it has dialled, whatever came of it
}

func newFetcher(ws *Workers, k laneKey, addr string) *fetcher {
	f := &fetcher{link: ws.linkTo(k)}
	f.side = fetcherSeat
	f.sleepers = map[partkey.Key]sleeper{}
	f.aside.Off = true
	f.pace.reader.Limiter = &ws.Limit
	f.pace.exempt = k.level == priority.Protected
	f.init(ws, k, addr)
	return f
}

func (f *fetcher) run(ctx context.Context) {
	defer f.changeLink(func(l *link) { l.closeIdle(time.Now()) }) // it may be the last fetcher
	defer f.started.Wait()
	defer f.setBehind(false)
	ctx, cancel := f.begin(ctx)
	defer cancel()
	var conn *kconn.Conn
	defer func() {
		if conn != nil {
			conn.Close()
		}
	}()
	var iso isolation
	var fresh newcomers
	var levels levelTurns
	var way distance
	for try, turn, idle := 0, 0, 0; ctx.Err() == nil; {
		if conn == nil || conn.Closed() {
			var err error
			way = distance{}
			f.setBehind(false)
			f.rouseAll() // a broker that was restarted may have lost the end of a log
			conn, err = f.dial(ctx)
			f.dialled.Store(true)
			if err != nil {
				f.broken(ctx, err, try, f.seated())
				try++
				continue
			}
		}
		if conn.WaitThrottle(ctx) != nil {
			return
		}

		f.sizeFor(conn.RTT())
		f.takeOffers()
		f.releaseRoused()
		quiet := f.session.Kept()
		asked, kind, wait, again := f.collect(turn, conn, &iso)
		if len(asked)+quiet == 0 {
			f.setBehind(false)
			backoff.SleepOrWake(ctx, again, f.wake)
			continue
		}

		f.pace.quiet = quiet > 0
		asked, wait = f.pace.admit(asked, wait, min(f.maxBytes(), cmp.Or(f.fit, farBytes)), time.Now())
		if len(asked) == 0 && !f.pace.admitsQuiet() {
			backoff.SleepOrWake(ctx, wait, f.wake)
			continue
		}
		if kind == fetchAll && !f.pace.forBacklog() {
			wait = fresh.wait(len(asked)+quiet, quiet*int(max(f.lanes.Load(), 1)), wait)
		}
		if len(asked) == 0 && wait == f.ws.Tuning.FetchWaitMax {
			wait = quietWait(quiet, wait)
		}
		if f.level == priority.Protected && quiet < crowded {
			wait = min(wait, protectedWait)
		}
		wait = f.windowWait(asked, wait)
		asked, wait = levels.pick(asked, wait)

		sent := time.Now()
		f.mayKeep = iso.unused() && !f.windows.Load()
		f.markAwaited(asked, nil, f)
		asked, last, err := f.fetch(ctx, conn, asked, kind, wait)
		f.markAwaited(asked, f, nil)
		f.pace.done(asked, last, time.Now())

		turn++
		// A broker fills a response in the order of the request, so the partitions at its end could starve. Those after the last one
		// that got records (last, or -1) therefore go first next time. A request for only some partitions must not change that order.
		// Such a request is for partitions that are suspected of breaking requests (kind), for those that are read with
		// READ_UNCOMMITTED while others wait (levels), or for those that lag under a rate limit (pace).
		mayBeFull := kind == fetchAll && last >= 0
		if mayBeFull && !levels.uncommitted && !f.pace.forBacklog() {
			turn = asked[last].at + 1
		}
		if err != nil {
			if quiet == 0 { // otherwise the culprit may be among the quiet ones, which the next request lists
				f.blame(&iso, asked, kind, err)
			}
			if kind == fetchAlone { // the partition has its own back-off
				f.broken(ctx, err, 0, []*Pipeline{asked[0].p})
				continue
			}
			f.broken(ctx, err, try, f.seated())
			try++
			continue
		}

		f.measure(asked, time.Since(sent), conn.RTT())
		if v, _ := conn.Versions(int16(kmsg.Fetch)); way.far && v.Max >= fencesFrom && iso.unused() {
			// The largest backlog on a distant broker may go on in parallel ranges (parallel_fetch.go).
			f.handOver(ctx, v.Max >= 12)
		}
		iso.answered(asked, kind)
		f.trade(ctx, asked, time.Now())
		try = 0
		if err := f.learnDistance(ctx, conn, &way); err != nil {
			f.broken(ctx, err, 0, f.seated())
			continue
		}

		paced := last >= 0 && f.level == priority.Ordinary
		if paced && mayPause(asked) {
			backoff.Sleep(ctx, uncommittedPace-time.Since(sent))
		} else if paced && f.trickles && !f.windows.Load() {
			backoff.Sleep(ctx, tricklePace-time.Since(sent))
		}
		if last >= 0 || time.Since(sent) >= wait {
			idle = 0
			continue
		}
		idle++
		if idle > hasty {
			// The broker doesn't wait for records, so the loop would spin.
			backoff.SleepOrWake(ctx, min(wait, fault.PauseMin), f.wake)
		}
	}
}

// A source that gets a record every millisecond would answer a Fetch for each, and each would take a Produce and wake
// every reader. So after an answer below trickleBytes, the next request waits until tricklePace has passed since the
// last. A record that comes after a pause is not delayed. A shorter pace lowers the median latency, but it costs CPU, and the
// garbage collector of the destination's broker pauses more often.
const (
	tricklePace  = 3750 * time.Microsecond
	trickleBytes = 256 << 10
)

// protectedWait is how long a partition that has just started or recovered waits for the request of the others.
const protectedWait = 200 * time.Millisecond

// hasty is how many empty answers in a row may come early before the fetcher pauses between requests. A broker answers
// early when a partition has an error.
const hasty = 3

func (f *fetcher) dial(ctx context.Context) (*kconn.Conn, error) {
	var c *kconn.Conn
	if f.level == priority.Ordinary { // a proxy in between learns a connection's priority when it is dialled
		c = f.ws.SourcePool.TakeSpare(f.addr)
	}
	if c == nil {
		var err error
		c, err = f.connect(ctx)
		if err != nil {
			f.changeLink(func(l *link) { l.makeWay(time.Now()) })
			return nil, err
		}
	}
	c.Alloc = func(ctx context.Context, n int) (*kconn.Buffer, error) {
		defer func(began time.Time) { f.stalled = time.Since(began) }(time.Now())
		return f.ws.Memory[f.level].get(ctx, f.ws.Source.Pool, n)
	}
	return c, nil
}

func (f *fetcher) connect(ctx context.Context) (*kconn.Conn, error) {
	c, err := f.ws.Source.Dial(ctx, f.addr)
	if err != nil && ctx.Err() == nil {
		f.ws.Metrics.Dials.WithLabelValues("source", kconn.Name(err)).Inc()
	}
	return c, err
}

// blame looks for the partition that makes requests fail.
func (f *fetcher) blame(iso *isolation, list []asked, kind fetchKind, err error) {
	if errors.Is(err, kconn.ErrNotSent) || errors.Is(err, context.Canceled) {
		return // no partition can have caused these
	}
	large := errors.Is(err, kconn.ErrFrameTooLarge)
	if p := iso.broke(list, kind, large); p != nil {
		p.slog.Warn("fetching the partition breaks the connection to the source broker: it is asked alone from now on",
			"conn", f.addr, "err", err)
	}
	if large && len(list) == 1 {
		list[0].p.tooLarge(list[0].token, err)
	}
}

// tooLarge fails the partition because its next batch alone exceeds the frame limit.
func (p *Pipeline) tooLarge(token uint64, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token == token && p.flowing {
		p.fail(fault.New(fault.SourceData, "the source's batch at offset %d is too large: raise limits.max_frame_bytes above its size: %w",
			p.walk.Position, err))
	}
}

// broken reports a connection error and waits.
func (f *fetcher) broken(ctx context.Context, err error, try int, concerned []*Pipeline) {
	if ctx.Err() != nil {
		return
	}
	d := fault.Pause(try, fault.PauseMin, fault.PauseMax)
	f.ws.Logger.Warn("source broker: will try again", "mirror", f.ws.Mirror, "conn", f.addr, "err", err, "cause", kconn.Name(err), "in", d)
	f.ws.Metrics.FetchErrors.WithLabelValues(fault.Code(err)).Inc()
	for _, p := range concerned {
		p.Note(err)
	}
	f.ws.RefreshSource()
	backoff.Sleep(ctx, d)
}

// asked is one partition's part of a request.
type asked struct {
	p     *Pipeline
	at    int // its index among the fetcher's partitions that are awake
	token uint64
	spec  fetchSpec
	told  bool      // it is in the answer
	fed   bool      // with records
	end   answerEnd // of a READ_UNCOMMITTED answer
}

// fetchSpec is what to ask for.
type fetchSpec struct {
	offset      int64
	current     int32 // CurrentLeaderEpoch
	lastEpoch   int32 // LastFetchedEpoch
	id          [16]byte
	windowed    bool // offset is the end of the partition's window
	uncommitted bool // the request may be READ_UNCOMMITTED; after levelTurns.pick, it is
	first       bool // the log has no epoch yet, and the source has never answered
	lags        bool // the source is known to have records at offset
	urgent      bool // the request must be READ_UNCOMMITTED
	rank        rank

	asked time.Time // the request is not sent before
}

// busyWait is how long a broker may hold a fetch that leaves out a partition
// whose queue is full: it will want data again long before the ordinary wait is
// over.
const busyWait = 10 * time.Millisecond

// newcomers shortens the wait of fetches while partitions join. Otherwise the first partition of a starting mirror,
// once it has caught up, would delay the others by FetchWaitMax.
type newcomers struct {
	n    int // partitions in the fetch before
	most time.Duration
}

// waitPerQuiet is a few times what a quiet partition costs the source in each request. Partitions of a large mirror join for
// a minute, and shorter waits would keep its broker and a proxy in front of it busy all that time.
const waitPerQuiet = 100 * time.Microsecond

// wait returns how long a broker may hold a fetch of n partitions. The time is short after a partition has joined, and
// doubles with each fetch up to the given wait. quiet counts the partitions that all sessions with the broker keep.
func (c *newcomers) wait(n, quiet int, wait time.Duration) time.Duration {
	c.most *= 2
	if n > c.n {
		c.most = max(busyWait, time.Duration(quiet)*waitPerQuiet)
	}
	c.n = n
	c.most = min(c.most, wait)
	return c.most
}

// collect returns the partitions for the next request, but for the quiet ones. turn selects the first one, because brokers
// fill an answer in the order of the request. If the list is empty, again says when to look next.
func (f *fetcher) collect(turn int, conn *kconn.Conn, iso *isolation) (list []asked, kind fetchKind, wait, again time.Duration) {
	ps := f.awakeParts()
	all := f.partitions()
	r, _ := conn.Versions(int16(kmsg.Fetch))
	now := time.Now()
	limit := func(ps []*Pipeline) int { return 2 * int(f.partitionBytes(conn, len(ps))) }
	iso.prune(all)
	for ; len(iso.groups) > 0; iso.groups = iso.groups[1:] {
		list, _, _ = f.ready(nil, iso.groups[0], 0, r.Max >= 12, limit(iso.groups[0]), now)
		if len(list) > 0 {
			return list, fetchGroup, busyWait, 0
		}
	}
	if len(iso.alone) == 0 {
		clear(f.list) // it must not keep removed partitions alive
		f.list, wait, again = f.ready(f.list[:0], ps, turn, r.Max >= 12, limit(all), now)
		return f.list, fetchAll, wait, again
	}
	list, wait, again = f.ready(nil, slices.DeleteFunc(slices.Clone(ps), iso.apart), turn, r.Max >= 12, limit(all), now)
	iso.others = !iso.others
	if iso.others && len(list) > 0 {
		return list, fetchAll, wait, again // common and isolated requests alternate, so that neither starves
	}
	for p, l := range iso.alone {
		if left := l.next.Sub(now); left > 0 {
			again = min(again, left)
		} else if one, _, _ := f.ready(nil, []*Pipeline{p}, 0, r.Max >= 12, limit(all), now); len(one) > 0 {
			return one, fetchAlone, busyWait, 0
		}
	}
	return list, fetchAll, wait, again
}

// ready appends to list those of ps that can be fetched now and have less than limit bytes queued.
func (f *fetcher) ready(
	list []asked,
	ps []*Pipeline,
	turn int,
	truncates bool,
	limit int,
	now time.Time,
) (_ []asked, wait, again time.Duration) {
	wait = f.ws.Tuning.FetchWaitMax
	again = time.Second
	for i := range ps {
		at := (i + turn) % len(ps)
		p := ps[at]
		spec, token, st := p.fetchSpec(f.broker, truncates, limit, now)
		if st == fetchReady && f.awaitedBeside(p) {
			st = fetchWaits
		}
		switch st {
		case fetchReady:
			list = append(list, asked{p: p, at: at, token: token, spec: spec})
		case fetchFull:
			wait = min(wait, busyWait)
		case fetchWaits:
			wait = min(wait, 2*fault.PauseMin)
			again = min(again, fault.PauseMin)
		}
	}
	return list, wait, again
}

// maxBytes returns the size limit of one answer. The answer must fit into a frame, and a broker's connections share
// farBytes, because a single unwritten batch keeps its whole answer in memory.
func (f *fetcher) maxBytes() int32 {
	return min(f.ws.mostBytes(), farBytes/max(f.lanes.Load(), 1))
}

func (ws *Workers) mostBytes() int32 {
	most := ws.Tuning.FetchMaxBytes
	if limit := ws.Source.MaxFrame; limit > 0 {
		most = min(most, limit-limit/8)
	}
	return most
}

// farBytes limits the bytes in flight over all connections to a source broker. farAnswer is one connection's share when
// all lanes are in use. It is just below a buffer size, so that no memory is wasted.
const (
	farBytes  = farLanes * farAnswer
	farAnswer = 4<<20 - 64<<10
)

// FarAway is the round trip above which fetches grow with it, because a partition gets only one answer in each.
const FarAway = 5 * time.Millisecond

// partitionBytes returns the size limit for each of n partitions in a request.
func (f *fetcher) partitionBytes(conn *kconn.Conn, n int) int32 {
	return stretched(f.ws.Tuning.FetchPartitionMaxBytes, f.maxBytes(), n, conn.RTT())
}

// nearStretch saves the source's broker requests, which cost it more than the bytes do.
const nearStretch = 4

// stretched multiplies a partition's limit, own, by nearStretch, or by more for a long round trip. It stops where n
// partitions would exceed the answer's limit, all.
func stretched(own, all int32, n int, rtt time.Duration) int32 {
	wanted := int64(own) * max(nearStretch, int64(1+rtt/FarAway))
	return min(int32(min(wanted, max(int64(all)/int64(max(n, 1)), int64(own)))), all)
}

type fetchState uint8

const (
	fetchNot   fetchState = iota // until something else happens
	fetchReady                   // now
	fetchFull                    // when the queue drains
	fetchWaits                   // when its back-off is over, or its reader has ended
)

// fetchSpec says what to ask the source for.
func (p *Pipeline) fetchSpec(broker int32, truncates bool, limit int, now time.Time) (fetchSpec, uint64, fetchState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ranged {
		return fetchSpec{}, 0, fetchWaits
	}
	return p.nextFetch(broker, truncates, limit, now)
}

// nextFetch is fetchSpec for whoever reads the partition now. It names the position also if the queue of unwritten batches is full,
// which it is from limit bytes on. truncates says that the source has Fetch v12, which tells of diverged logs. mu is held.
func (p *Pipeline) nextFetch(broker int32, truncates bool, limit int, now time.Time) (fetchSpec, uint64, fetchState) {
	p.refillAt = 0
	switch {
	case !p.flowing || p.src.Broker != broker:
		return fetchSpec{}, 0, fetchNot // The pipeline is halted, or another broker leads the partition.
	case p.todo.question != nil || p.todo.err != nil:
		return fetchSpec{}, 0, fetchNot // The copy may have to be cut to match the source, or the partition is about to fail.
	case p.shadowing() && !p.prepared():
		// A compacted partition is to be rebuilt, but it is not known yet where the old log ends, which readers see meanwhile.
		return fetchSpec{}, 0, fetchNot
	case now.Before(p.sourceWait):
		return fetchSpec{}, 0, fetchWaits // The partition backs off, as after a failed fetch.
	case p.drain && (len(p.queue) > 0 || p.inflight != nil):
		return fetchSpec{}, 0, fetchFull // The source may lack the end of the copy. That is checked only when no write is left.
	}

	spec := fetchSpec{offset: p.walk.Position, current: p.src.Epoch, lastEpoch: p.walk.Epoch, id: p.src.ID, asked: now}
	spec.first = p.walk.Epoch < 0 && p.stats.LastFetch.IsZero()
	full := p.queued >= limit || len(p.queue) >= maxQueue
	if !full && p.crowded() {
		// Enough small batches are queued (crowded), and each costs a Produce. Further ones wait in the source, so that they come in one
		// response and can be merged. An occasional fetch tells the lag.
		full = now.Sub(p.stats.LastFetch) < heardEvery
	}
	if w := p.runningWindow(); w != nil {
		// A full window without a spool takes nothing undecided, but must still hear
		// when the last stable offset moves.
		spec.offset = w.End()
		spec.lastEpoch = w.Epoch()
		spec.windowed = true
		spec.uncommitted = w.Unstable() && !w.Full()
		spec.urgent = spec.uncommitted && (p.protection.moved != nil || w.Urgent(now))
		full = w.Backlogged(p.walk.Position, limit)
		if w.Full() && p.spoolErr() == nil {
			// The owner must first move batches from the window to the spool.
			full = true
			p.wake()
		}
	}
	if full {
		if !spec.windowed {
			p.refillAt = limit / 2
		}
		return spec, p.token, fetchFull
	}

	if !truncates && spec.lastEpoch >= 0 && p.asked != p.src.Epoch {
		// Below version 12, a Fetch doesn't tell that the logs have diverged. So the owner asks each new leader about the end of
		// the log, once nothing is queued or in flight. Otherwise its records could be appended behind ones that it has lost.
		if len(p.queue) > 0 || p.inflight != nil {
			p.drain = true
			return fetchSpec{}, 0, fetchFull
		}
		p.todo.question = &Question{Kind: NewLeader}
		p.wake()
		return fetchSpec{}, 0, fetchNot
	}

	spec.rank = p.rank(spec.offset, now)
	spec.lags = spec.offset < p.stats.SourceEnd
	return spec, p.token, fetchReady
}

// heardEvery is how often a crowded partition is fetched all the same, so that its lag is known.
const heardEvery = time.Second

// maxQueue bounds a queue of many tiny batches.
const maxQueue = 4096
