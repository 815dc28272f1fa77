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

// fetcher is a goroutine that sends Fetch requests to one source broker over one connection, and passes the records to the partitions'
// pipelines. Partitions with transactions have separate fetchers. The partitions of a distant broker are divided among several fetchers
// ([Workers.route]).
type fetcher struct {
	brokerLoop
	requestState
	partnerState
	backlogStats
	link          *link
	confirmation  idleConfirmation // shared by the fetcher's idle pipelines (idle.go)
	pace          pacer
	lanes         atomic.Int32 // how many connections read from the broker; 0 means one
	transactional atomic.Bool  // the fetcher serves partitions that have a transaction buffer
	dialled       atomic.Bool  // the fetcher has tried to connect, successfully or not
}

func newFetcher(ws *Workers, k laneKey, addr string) *fetcher {
	f := &fetcher{link: ws.linkTo(k)}
	f.side = fetcherSide
	f.idlePartitions = map[partkey.Key]idlePartition{}
	f.sessionless.Disabled = true
	f.pace.reader.Limiter = &ws.Limit
	f.pace.exempt = k.level == priority.Protected
	f.init(ws, k, addr)
	return f
}

func (f *fetcher) run(ctx context.Context) {
	// Close the pooled connections to the broker, because this may be the last fetcher that uses them.
	defer f.changeLink(func(l *link) { l.closeIdle(time.Now()) })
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
	var search badPartitionSearch
	var fresh joinWait
	var levels levelTurns
	var dist brokerDistance
	for try, turn, earlyResponses := 0, 0, 0; ctx.Err() == nil; {
		if conn == nil || conn.Closed() {
			var err error
			dist = brokerDistance{}
			f.setBehind(false)
			// The broker may have restarted and lost the end of a log, so even the caught-up partitions must be checked again.
			f.activateAll()
			conn, err = f.dial(ctx)
			f.dialled.Store(true)
			if err != nil {
				f.handleConnError(ctx, err, try, f.assignedPipelines())
				try++
				continue
			}
		}
		if conn.WaitThrottle(ctx) != nil {
			return
		}

		f.resetSizing(conn.RTT())
		f.takeOffers()
		f.releaseActivated()
		idleParts := f.session.NumIdle()
		parts, kind, wait, again := f.collect(turn, conn, &search)
		if len(parts)+idleParts == 0 {
			f.setBehind(false)
			backoff.SleepOrWake(ctx, again, f.wake)
			continue
		}

		f.pace.hasIdle = idleParts > 0
		parts, wait = f.pace.admit(parts, wait, min(f.maxBytes(), cmp.Or(f.sizeLimit, farBytes)), time.Now())
		if len(parts) == 0 && !f.pace.admitsIdle() {
			backoff.SleepOrWake(ctx, wait, f.wake)
			continue
		}
		if kind == fetchAll && !f.pace.forBacklog() {
			wait = fresh.wait(len(parts)+idleParts, idleParts*int(max(f.lanes.Load(), 1)), wait)
		}
		if len(parts) == 0 && wait == f.ws.Tuning.FetchWaitMax {
			wait = idleWait(idleParts, wait)
		}
		if f.level == priority.Protected && idleParts < manyPartitions {
			wait = min(wait, protectedWait)
		}
		wait = f.txnFetchWait(parts, wait)
		parts, wait = levels.pick(parts, wait)

		sent := time.Now()
		f.mayAddIdle = search.inactive() && !f.transactional.Load()
		f.markAwaited(parts, nil, f)
		parts, last, err := f.fetch(ctx, conn, parts, kind, wait)
		f.markAwaited(parts, f, nil)
		f.pace.chargeResponse(parts, last, time.Now())

		turn++
		// A broker fills a response in the order of the request, so the partitions at the request's end could starve. The next request
		// therefore begins after the last partition that got records.
		//
		// Only a request for all partitions changes that order. The conditions below exclude requests that are only for:
		//   - partitions that are suspected of breaking the connection;
		//   - partitions that need READ_UNCOMMITTED;
		//   - partitions that lag under a rate limit.
		mayBeFull := kind == fetchAll && last >= 0
		if mayBeFull && !levels.uncommitted && !f.pace.forBacklog() {
			turn = parts[last].index + 1
		}
		if err != nil {
			if idleParts == 0 {
				// One of the partitions may have caused the error, so the fetcher begins to narrow down which. That works only if parts has
				// all partitions of the request. If the fetch session had further, idle partitions, the fetcher waits for the next request,
				// which lists them all.
				f.findBadPartition(&search, parts, kind, err)
			}
			if kind == fetchAlone { // A partition that is fetched alone has its own back-off.
				f.handleConnError(ctx, err, 0, []*Pipeline{parts[0].p})
				continue
			}
			f.handleConnError(ctx, err, try, f.assignedPipelines())
			try++
			continue
		}

		f.measure(parts, responseTimes{sent: sent, took: time.Since(sent), rtt: conn.RTT(), delay: conn.LastDelay()})
		f.makeRoomForClients(ctx)
		if v, _ := conn.Versions(int16(kmsg.Fetch)); dist.far && v.Max >= minRangeFetchVersion && search.inactive() {
			// The partition with the largest backlog on a distant broker may continue over several connections (parallel_fetch.go).
			f.maybeStartRangeReader(ctx, v.Max >= 12)
		}
		search.handleSuccess(parts, kind)
		f.offerToPartner(ctx, parts, time.Now())
		try = 0
		if err := f.updateDistance(ctx, conn, &dist); err != nil {
			f.handleConnError(ctx, err, 0, f.assignedPipelines())
			continue
		}

		paced := last >= 0 && f.level == priority.Ordinary
		if paced && mayPause(parts) {
			backoff.Sleep(ctx, uncommittedPace-time.Since(sent))
		} else if paced && f.lastWasSmall && !f.transactional.Load() {
			backoff.Sleep(ctx, smallResponsePace-time.Since(sent))
		}
		if last >= 0 || time.Since(sent) >= wait {
			earlyResponses = 0
			continue
		}
		earlyResponses++
		if earlyResponses > maxEarlyResponses {
			// The broker responds without waiting for records, so the loop would spin without this pause.
			backoff.SleepOrWake(ctx, min(wait, fault.PauseMin), f.wake)
		}
	}
}

// A source that gets a record every millisecond would send a Fetch response for each record. Each response would cost a Produce request and
// wake every consumer. So after a response below smallResponseBytes, the next request waits until smallResponsePace has passed since the
// last request. A record that comes after a pause is not delayed. A shorter pace lowers the median latency, but it costs CPU, and the
// garbage collector of the destination's broker pauses more often.
const (
	smallResponsePace  = 3750 * time.Microsecond
	smallResponseBytes = 256 << 10
)

// protectedWait caps the maximum wait of a Fetch for partitions that zero_loss protects. A partition that has just started or recovered
// can't be fetched until the request in flight returns, which may take this long.
const protectedWait = 200 * time.Millisecond

// maxEarlyResponses is how many Fetch requests in a row may return early without records. After more than that, the fetcher pauses between
// requests. A broker responds early when a partition has an error.
const maxEarlyResponses = 3

func (f *fetcher) dial(ctx context.Context) (*kconn.Conn, error) {
	var c *kconn.Conn
	if f.level == priority.Ordinary {
		// Only fetchers of the ordinary priority can take a spare connection from the pool. A proxy between the mirror and the source
		// learns a connection's priority only when the connection is dialled.
		c = f.ws.SourcePool.TakeSpare(f.addr)
	}
	if c == nil {
		var err error
		c, err = f.connect(ctx)
		if err != nil {
			f.changeLink(func(l *link) { l.handleDialError(time.Now()) })
			return nil, err
		}
	}
	c.Alloc = func(ctx context.Context, n int) (*kconn.Buffer, error) {
		defer func(began time.Time) { f.memoryWait = time.Since(began) }(time.Now())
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

// findBadPartition uses a failed request to narrow down which partition makes requests fail.
func (f *fetcher) findBadPartition(search *badPartitionSearch, list []fetchPart, kind fetchKind, err error) {
	if errors.Is(err, kconn.ErrNotSent) || errors.Is(err, context.Canceled) {
		return // no partition can have caused these errors
	}
	large := errors.Is(err, kconn.ErrFrameTooLarge)
	if p := search.handleFailure(list, kind, large); p != nil {
		p.slog.Warn("fetching the partition breaks the connection to the source broker: it is asked alone from now on",
			"conn", f.addr, "err", err)
	}
	if large && len(list) == 1 {
		list[0].p.failTooLarge(list[0].token, err)
	}
}

// failTooLarge fails the partition because its next batch alone exceeds limits.max_frame_bytes.
func (p *Pipeline) failTooLarge(token uint64, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token == token && p.running {
		p.fail(fault.New(fault.SourceData, "the source's batch at offset %d is too large: raise limits.max_frame_bytes above its size: %w",
			p.walk.Position, err))
	}
}

// handleConnError logs a connection error, shows the error in the status of the concerned partitions, and backs off.
func (f *fetcher) handleConnError(ctx context.Context, err error, try int, concerned []*Pipeline) {
	if ctx.Err() != nil {
		return
	}
	d := fault.Pause(try, fault.PauseMin, fault.PauseMax)
	f.ws.Logger.Warn("source broker: will try again", "mirror", f.ws.Mirror, "conn", f.addr, "err", err, "cause", kconn.Name(err), "in", d)
	f.ws.Metrics.FetchErrors.WithLabelValues(fault.Code(err)).Inc()
	for _, p := range concerned {
		p.ReportError(err)
	}
	f.ws.RefreshSource()
	backoff.Sleep(ctx, d)
}

// fetchPart is one partition's entry in a Fetch request to the source, together with what the response contained for that partition.
type fetchPart struct {
	p          *Pipeline
	index      int // the partition's index among the fetcher's active partitions
	token      uint64
	spec       fetchSpec
	inResponse bool        // the response contains the partition
	gotRecords bool        // the response contains records of the partition
	withheld   bool        // the response contains no records of the partition, although the broker has some
	end        responseEnd // set only for a READ_UNCOMMITTED request
}

// fetchSpec holds the parameters for one partition's next Fetch from the source, such as the offset, the leader epochs and the isolation
// level.
type fetchSpec struct {
	offset    int64
	current   int32 // CurrentLeaderEpoch
	lastEpoch int32 // LastFetchedEpoch
	id        [16]byte
	buffered  bool // offset is the end of the partition's transaction buffer
	// uncommitted says that the partition can be fetched with READ_UNCOMMITTED. If the fetcher chooses READ_COMMITTED for the request, it
	// clears the field.
	uncommitted bool
	first       bool // the copy has no leader epoch yet, and the source has never responded
	lags        bool // the source is known to have records at offset
	urgent      bool // the request has to be READ_UNCOMMITTED
	class       rateClass

	requestedAt time.Time // requestedAt is when these parameters were chosen, shortly before the request was sent.
}

// busyWait is the maximum wait of a Fetch that omits a partition because the partition's queue is full. That partition will need data again
// long before the ordinary wait is over.
const busyWait = 10 * time.Millisecond

// joinWait shortens the maximum wait of Fetch requests while partitions are being added to a fetcher. A new partition can't be fetched
// until the request in flight returns. If the earlier partitions have no new records, that would otherwise take all of FetchWaitMax.
type joinWait struct {
	n    int // the number of partitions in the previous Fetch
	most time.Duration
}

// waitPerIdle sets the shortened maximum wait of a Fetch while partitions are being added to a fetcher. The wait is waitPerIdle for each
// idle partition in the fetch sessions, which is a few times what the broker spends on that partition in each request. A large mirror needs
// a minute to start all partitions. Shorter waits would keep the broker, and any proxy in front of it, busy all that time.
const waitPerIdle = 100 * time.Microsecond

// wait returns the maximum wait for a Fetch of n partitions. After a partition has been added, the result is short, so that further new
// partitions needn't wait for a long poll. It then doubles with each Fetch, up to the limit that the caller passes. idle is the number of
// the broker's partitions that get no records. They lengthen the shortest wait, because the broker reads them for each request.
func (c *joinWait) wait(n, idle int, wait time.Duration) time.Duration {
	c.most *= 2
	if n > c.n {
		c.most = max(busyWait, time.Duration(idle)*waitPerIdle)
	}
	c.n = n
	c.most = min(c.most, wait)
	return c.most
}

// collect returns the partitions to list in the next Fetch request. It skips idle partitions, which are caught up and stay in the fetch
// session. Brokers fill a response in the order of the request, so for fairness the list is rotated by turn. If the list is empty, again
// says how soon to call collect again.
func (f *fetcher) collect(
	turn int,
	conn *kconn.Conn,
	search *badPartitionSearch,
) (list []fetchPart, kind fetchKind, wait, again time.Duration) {
	ps := f.activeParts()
	all := f.partitions()
	r, _ := conn.Versions(int16(kmsg.Fetch))
	now := time.Now()
	limit := func(ps []*Pipeline) int { return 2 * int(f.partitionBytes(conn, len(ps))) }
	search.prune(all)
	for ; len(search.groups) > 0; search.groups = search.groups[1:] {
		list, _, _ = f.appendReady(nil, search.groups[0], 0, r.Max >= 12, limit(search.groups[0]), now)
		if len(list) > 0 {
			return list, fetchGroup, busyWait, 0
		}
	}
	if len(search.alone) == 0 {
		clear(f.list) // the reused slice must not keep removed partitions in memory
		f.list, wait, again = f.appendReady(f.list[:0], ps, turn, r.Max >= 12, limit(all), now)
		return f.list, fetchAll, wait, again
	}
	list, wait, again = f.appendReady(nil, slices.DeleteFunc(slices.Clone(ps), search.excludes), turn, r.Max >= 12, limit(all), now)
	search.commonNext = !search.commonNext
	if search.commonNext && len(list) > 0 {
		// Some partitions are fetched alone, because they have broken the connection. Their requests alternate with requests for all other
		// partitions, so that neither kind starves.
		return list, fetchAll, wait, again
	}
	for p, l := range search.alone {
		if left := l.next.Sub(now); left > 0 {
			again = min(again, left)
		} else if one, _, _ := f.appendReady(nil, []*Pipeline{p}, 0, r.Max >= 12, limit(all), now); len(one) > 0 {
			return one, fetchAlone, busyWait, 0
		}
	}
	return list, fetchAll, wait, again
}

// appendReady appends to list the pipelines of ps that can be fetched now and have less than limit bytes queued.
func (f *fetcher) appendReady(
	list []fetchPart,
	ps []*Pipeline,
	turn int,
	truncates bool,
	limit int,
	now time.Time,
) (_ []fetchPart, wait, again time.Duration) {
	wait = f.ws.Tuning.FetchWaitMax
	again = time.Second
	for i := range ps {
		at := (i + turn) % len(ps)
		p := ps[at]
		spec, token, st := p.fetchSpec(f.broker, truncates, limit, now)
		if st == fetchReady && f.awaitedByOther(p) {
			st = fetchDelayed
		}
		switch st {
		case fetchReady:
			list = append(list, fetchPart{p: p, index: at, token: token, spec: spec})
		case fetchFull:
			wait = min(wait, busyWait)
		case fetchDelayed:
			wait = min(wait, 2*fault.PauseMin)
			again = min(again, fault.PauseMin)
		}
	}
	return list, wait, again
}

// maxBytes returns the size limit of one Fetch response. The response must fit into a frame. A response also stays in memory until its last
// batch is written to the destination. To bound that memory, all connections to a broker divide farBytes bytes among themselves.
func (f *fetcher) maxBytes() int32 {
	return min(f.ws.maxFetchBytes(), farBytes/max(f.lanes.Load(), 1))
}

func (ws *Workers) maxFetchBytes() int32 {
	most := ws.Tuning.FetchMaxBytes
	if limit := ws.Source.MaxFrame; limit > 0 {
		most = min(most, limit-limit/8)
	}
	return most
}

// farBytes limits the total size of the Fetch responses in flight from one source broker. A distant broker is normally read over farLanes
// connections, and farResponseBytes is the share of each. That share is just below one of the buffer pool's sizes, so that no memory is
// wasted.
const (
	farBytes         = farLanes * farResponseBytes
	farResponseBytes = 4<<20 - 64<<10
)

// FarAway is the round-trip time above which a source broker counts as distant. Fetches from such a broker grow with the round-trip time,
// because a partition gets only one response in each round trip.
const FarAway = 5 * time.Millisecond

// partitionBytes returns the size limit for each of n partitions in a request.
func (f *fetcher) partitionBytes(conn *kconn.Conn, n int) int32 {
	return scalePartitionBytes(f.ws.Tuning.FetchPartitionMaxBytes, f.maxBytes(), n, conn.RTT())
}

// nearScale is the smallest factor by which the configured Fetch size limit of a partition is raised. A distant broker gets a larger
// factor. Larger fetches mean fewer requests, and requests cost the source's broker more than bytes do.
const nearScale = 4

// scalePartitionBytes returns the Fetch size limit for each of n partitions. To save requests, it raises the configured limit (own) by a
// factor that grows with the round-trip time. It does so only as far as all n partitions still fit into the response's size limit (all).
func scalePartitionBytes(own, all int32, n int, rtt time.Duration) int32 {
	wanted := int64(own) * max(nearScale, int64(1+rtt/FarAway))
	return min(int32(min(wanted, max(int64(all)/int64(max(n, 1)), int64(own)))), all)
}

// fetchState says whether a partition can be put into the next Fetch request to the source, and if not, what the partition is waiting for.
type fetchState uint8

const (
	fetchBlocked fetchState = iota // can't be fetched until the pipeline's state changes
	fetchReady                     // can be fetched now
	fetchFull                      // can be fetched when the queue has drained
	fetchDelayed                   // can be fetched after a back-off, or when other connections have stopped fetching the partition
)

// fetchSpec returns the parameters of the partition's next Fetch, and whether the partition can be fetched now. It also returns the
// pipeline's token, by which an outdated response is recognised later.
func (p *Pipeline) fetchSpec(broker int32, truncates bool, limit int, now time.Time) (fetchSpec, uint64, fetchState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fetchesRanges {
		return fetchSpec{}, 0, fetchDelayed
	}
	return p.nextFetch(broker, truncates, limit, now)
}

// nextFetch returns the parameters of the partition's next Fetch, the current p.token, and whether the partition can be fetched now. If
// limit bytes or more wait to be written, the state is fetchFull, but the parameters are still valid. truncates says that the source
// supports Fetch v12, which reports diverged logs. mu is held.
func (p *Pipeline) nextFetch(broker int32, truncates bool, limit int, now time.Time) (fetchSpec, uint64, fetchState) {
	p.refillAt = 0
	switch {
	case !p.running || p.src.Broker != broker:
		return fetchSpec{}, 0, fetchBlocked // The pipeline is halted, or another broker leads the partition.
	case p.todo.endCheck != nil || p.todo.err != nil:
		return fetchSpec{}, 0, fetchBlocked // The copy may have to be truncated to match the source, or the partition is about to fail.
	case p.rebuilding() && !p.visibleTailKnown():
		// A compacted partition is to be rebuilt, but the end of the old log, which clients see meanwhile, is not known yet.
		return fetchSpec{}, 0, fetchBlocked
	case now.Before(p.fetchNotBefore):
		return fetchSpec{}, 0, fetchDelayed // The partition backs off, as after a failed fetch.
	case p.drain && (len(p.queue) > 0 || p.inflight != nil):
		// The source may have lost the last mirrored records. That can be checked only when no batch is queued or in flight.
		return fetchSpec{}, 0, fetchFull
	}

	spec := fetchSpec{offset: p.walk.Position, current: p.src.Epoch, lastEpoch: p.walk.Epoch, id: p.src.ID, requestedAt: now}
	spec.first = p.walk.Epoch < 0 && p.stats.LastFetch.IsZero()
	full := p.queued >= limit || len(p.queue) >= maxQueue
	if !full && p.enoughSmallQueued() {
		// Enough small batches are queued, and each costs a Produce request. Further batches stay on the source for now, so that they
		// arrive in one response and can be merged. An occasional fetch keeps the lag up to date.
		full = now.Sub(p.stats.LastFetch) < lagFetchInterval
	}
	if w := p.currentTxnBuffer(); w != nil {
		// The source has transactions, so fetched batches wait in a buffer for their markers. The fetch continues after the last buffered
		// batch. If the buffer is full and the spool is unavailable, records of open transactions are not fetched. READ_COMMITTED requests
		// are still sent then, to find out when the last stable offset moves.
		spec.offset = w.End()
		spec.lastEpoch = w.Epoch()
		spec.buffered = true
		spec.uncommitted = w.ReachedStable() && !w.Full()
		spec.urgent = spec.uncommitted && (p.protection.onProgress != nil || w.NeedsUncommitted(now))
		full = w.Backlogged(p.walk.Position, limit)
		if w.Full() && p.spoolErr() == nil {
			// The partition's goroutine must first move batches from the transaction buffer to the spool.
			full = true
			p.wake()
		}
	}
	if full {
		if !spec.buffered {
			p.refillAt = limit / 2
		}
		return spec, p.token, fetchFull
	}

	if !truncates && spec.lastEpoch >= 0 && p.checkedEpoch != p.src.Epoch {
		// Below version 12, a Fetch response doesn't report that the logs have diverged. So the partition's goroutine checks the end of the
		// copy with each new leader, once no batch is queued or in flight. Otherwise the new leader's records could be appended after
		// records that this leader has lost.
		if len(p.queue) > 0 || p.inflight != nil {
			p.drain = true
			return fetchSpec{}, 0, fetchFull
		}
		p.todo.endCheck = &EndCheck{Kind: NewLeader}
		p.wake()
		return fetchSpec{}, 0, fetchBlocked
	}

	spec.class = p.rateClass(spec.offset, now)
	spec.lags = spec.offset < p.stats.SourceEnd
	return spec, p.token, fetchReady
}

// lagFetchInterval is the longest time for which a partition's fetches are delayed so that small batches arrive together and can be merged.
// The occasional fetch keeps the partition's lag known.
const lagFetchInterval = time.Second

// maxQueue is the maximum number of entries in a partition's write queue. It matters when the batches are tiny.
const maxQueue = 4096
