package virtual

import (
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file plans a Fetch. The fetch session determines which partitions are read, and a look-up finds the broker's offset for each
// partition. Some partitions get an error from the proxy instead.

// fetchPart holds the state of one partition while the proxy serves a client's Fetch: the requested position, the broker's offset to read
// from, and the partition's entry in the response.
type fetchPart struct {
	requestedPart
	mirror  bool
	partKey partkey.Key // set only for a mirror partition

	log        *ledger.Partition // the partition's ledger state when the read was planned
	p          int64             // the broker's (physical) offset to read from
	prevEnd    int64             // the client-visible offset at which the batch before p ends, or -1 if unknown
	code       int16             // the proxy's own error; an error from the broker takes precedence
	diverging  epoch.Entry       // the proxy's own DivergingEpoch, if its epoch is >= 0
	batchLimit int               // the result of [fetch.batchLimit]
	// skipEpochCheck is set if the client's leader epoch must not be sent to the broker for checking. Metadata can show clients an epoch
	// that the broker has not reached yet (see shownEpoch), and the broker would refuse that epoch.
	skipEpochCheck bool
	// otherLeader is set if the partition's leader may have changed. The new leader may have lost records that will be mirrored again, so
	// the proxy must not treat missing offsets as a hole (see checkLeader).
	otherLeader bool
	// inJump is set if the client's offset lies among the offsets that a detach has skipped (see detach_same_offsets.go). The proxy treats
	// such an offset as the broker's own, and returns the batches with the broker's offsets.
	inJump bool
	// waitSkipped is set once the proxy has fetched without waiting because the source's log ends in a hole. The consumer had all records,
	// and only had to be moved past that hole.
	waitSkipped bool
	// refusalChecked is set once the proxy has rechecked the client's position, after the broker reported it as out of range or diverged.
	refusalChecked bool
	// readUncommitted is set if the partition is fetched with read_uncommitted, to get past a transaction that a producer bypassing the
	// proxy has left open (H16). That needs a separate request, because a Fetch has only one isolation level.
	readUncommitted bool
	// fromUncommitted is set if the partition's newest response came from the read_uncommitted request, and so lists no aborted
	// transactions.
	fromUncommitted bool
	// brokerError is set if the response is an error from the broker.
	brokerError bool

	// absent is set if the broker's response omits the partition. The proxy's response then omits it too.
	absent   bool
	outcome  roundOutcome
	response protocol.FetchPartition
}

// roundOutcome is the result, for one partition, of one Fetch that the proxy has sent to the broker. It determines whether the proxy
// responds to the client or fetches from the broker again.
type roundOutcome uint8

const (
	outNothing roundOutcome = iota // the broker had no batches
	outSkipped                     // all batches were hidden, and reading continues after them
	outBlocked                     // a batch may not be returned to the client yet
	outRetry                       // the partition needs another, different request
	outRespond                     // data, an error, or something else that the client waits for
)

// decided reports whether the proxy already has an error or a diverging epoch for the partition, and so needs no records.
func (p *fetchPart) decided() bool { return p.code != 0 || p.diverging.Epoch >= 0 }

func (p *fetchPart) refuse(code int16) {
	p.code = code
	p.diverging = epoch.Entry{Epoch: -1, Start: -1}
}

// requestedParts lists the partitions that a Fetch request reads, and the partitions that it removes from its session.
func requestedParts(q *protocol.FetchRequest) (parts []requestedPart, forgotten []requestedKey) {
	for i := range q.Topics {
		t := &q.Topics[i]
		for _, p := range t.Partitions {
			parts = append(parts, requestedPart{
				topic: t.Name, id: t.ID, partition: p.Partition, offset: p.FetchOffset,
				currentEpoch: p.CurrentLeaderEpoch, lastEpoch: p.LastFetchedEpoch, logStart: p.LogStartOffset, maxBytes: p.MaxBytes,
			})
		}
	}
	for _, t := range q.Forgotten {
		for _, p := range t.Partitions {
			forgotten = append(forgotten, requestedKey{t.Name, t.ID, p})
		}
	}
	return parts, forgotten
}

// sessionPlan is the proxy's decision on how to serve a Fetch, based on the request's fetch session (KIP-227). The request is forwarded
// unchanged, fails with a session error, or is served by the proxy for the listed partitions.
type sessionPlan struct {
	forward bool
	code    int16         // session error
	session *fetchSession // nil unless the proxy keeps the session
	full    bool          // the response must contain every partition
	wants   []requestedPart
}

// planSession applies KIP-227 to the sessions that the proxy keeps, and decides whether the request can be forwarded
// unchanged.
func (h *Handlers) planSession(st *ConnState, q *protocol.FetchRequest) sessionPlan {
	parts, forgotten := requestedParts(q)
	// This version changes whenever a topic starts or ceases to be mirrored. It is read before the topics are checked below. So if a topic
	// is added in between, the next request finds the version outdated.
	version := h.view.TopicsVersion()
	mirrored := false
	for i := range parts {
		_, mirrored = h.mirrorTopic(parts[i].topic, parts[i].id)
		if mirrored {
			break
		}
	}

	// Fetch has sessions from version 7 on, and names topics by id from version 13 on.
	byID := q.Version >= 13
	if q.Version < 7 || q.SessionEpoch == sessionEpochFinal || q.SessionEpoch == sessionEpochInitial {
		// This is a full Fetch, which closes the session whose id it carries.
		_, ours := st.sessions[q.SessionID]
		delete(st.sessions, q.SessionID)
		creates := q.Version >= 7 && q.SessionEpoch == sessionEpochInitial
		switch {
		case !mirrored && !ours:
			if creates {
				st.forwardedVersion = version
				st.hasForwarded = true
			}
			return sessionPlan{forward: true}
		case creates:
			return sessionPlan{session: st.newSession(byID, parts), full: true, wants: parts}
		}
		return sessionPlan{full: true, wants: parts}
	}

	fs := st.sessions[q.SessionID] // nil unless the proxy keeps the session itself
	switch {
	case fs == nil && mirrored:
		// A session at the broker would return hidden batches again and again. So a session with a mirror partition must be kept by the
		// proxy. The error makes the client open a new session (M3).
		return sessionPlan{code: kerr.FetchSessionIDNotFound.Code}
	case fs == nil && !st.hasForwarded:
		// This connection has never forwarded a request that opens a session at the broker. So the id may belong to a proxy session that
		// ended with an earlier connection, and the client must open a new session.
		return sessionPlan{code: kerr.FetchSessionIDNotFound.Code}
	case fs == nil && st.forwardedVersion != version:
		// The mirror topics have changed since the broker opened its session, which may now hold a mirror partition.
		return sessionPlan{code: kerr.FetchSessionIDNotFound.Code}
	case fs == nil:
		return sessionPlan{forward: true}
	case fs.epoch != q.SessionEpoch:
		return sessionPlan{code: kerr.InvalidFetchSessionEpoch.Code}
	case fs.byID != byID:
		return sessionPlan{code: kerr.FetchSessionTopicIDError.Code}
	case !fs.update(parts, forgotten):
		delete(st.sessions, q.SessionID)
		return sessionPlan{code: kerr.FetchSessionIDNotFound.Code}
	}
	if len(fs.parts) == 0 { // A broker also closes an empty session.
		delete(st.sessions, q.SessionID)
		return sessionPlan{full: true}
	}
	fs.epoch = nextSessionEpoch(fs.epoch)
	return sessionPlan{session: fs, wants: fs.requested()}
}

// plan finds the broker's offset from which to read each mirrored partition, and then sends the translated Fetch to the broker.
func (f *fetch) plan() {
	f.boundsPrefetched = false
	f.lookupBudget.left = fetchLookupTime
	runSteps(len(f.parts), func(i int, next func()) {
		if p := f.parts[i]; p.mirror {
			f.planPart(p, next)
			return
		}
		next()
	}, f.sendRound)
}

// planPart finds the broker's offset from which to read a mirror partition, or refuses the partition.
func (f *fetch) planPart(p *fetchPart, done func()) {
	p.refuse(0)
	p.log = f.h.partition(p.partKey, p.id)
	switch {
	case f.q.Version < 4:
		// The mirror stores each batch's source offset in the batch header. For this Fetch version, the broker would convert the batches to
		// an old format, and that offset would be lost (M16).
		p.refuse(kerr.UnsupportedVersion.Code)
		done()
		return
	case p.log == nil:
		p.refuse(f.h.unavailableError(p.partKey))
		done()
		return
	}

	p.inJump = f.h.inJump(p.log, p.offset)
	f.countMissedTruncation(p)
	f.trackStraggler(p)
	if _, ok := physicalEpoch(p.log, p.currentEpoch); !ok {
		// The client got its leader epoch before the proxy raised the epoch that clients see. So the client may have missed a truncation or
		// a failover.
		p.refuse(kerr.FencedLeaderEpoch.Code)
		done()
		return
	}

	// The log's end is not checked yet. The end moves all the time, and most consumers continue where their last response ended.
	first := p.log.Log.Start
	switch result, _ := p.check(logEnds{maxOffset, maxOffset, maxOffset}, first); result {
	case epoch.FetchRead:
		if c := f.x.State().cursor(p.partKey, p.log); !c.aboveEndAt.IsZero() && f.h.now().Sub(c.aboveEndAt) >= aboveEndRecheck {
			// The client has been waiting above the log's end, and its offset may be out of range after all.
			f.lookUpInBudget(p, f.recheckPosition, done)
			return
		}
		f.resume(p, done)
	case epoch.FetchUnknownEpoch:
		p.refuse(kerr.UnknownLeaderEpoch.Code)
		done()
	default:
		// The client's position seems to be out of range or diverged, which would make the client reset or truncate. But the cause may be
		// that this instance's copy of the ledger lags, so check again (H12).
		f.lookUpInBudget(p, f.recheckPosition, done)
	}
}

// lookUpInBudget calls lookup to find the broker's offset for a partition. All partitions of a Fetch share one time limit for this. If the
// time is used up, the partition gets a retriable error instead.
func (f *fetch) lookUpInBudget(p *fetchPart, lookup func(p *fetchPart, done func()), done func()) {
	f.lookupBudget.run(&p.code, func(done func()) { lookup(p, done) }, done)
}

// countMissedTruncation updates the metric for consumers that read above a truncation point and send no leader epochs. Neither the proxy
// nor Kafka itself can report a truncation to such a consumer, so the consumer misses the records that replace the truncated ones.
func (f *fetch) countMissedTruncation(p *fetchPart) {
	c := f.x.State().cursors[p.partKey]
	l := p.log.Log
	switch {
	case c == nil:
		return // The connection has not read the partition before.
	case p.currentEpoch >= 0 || p.lastEpoch >= 0:
		return // The consumer sends a leader epoch, so it will detect a truncation.
	case c.bump >= l.Bump:
		// No visible records were truncated since the last Fetch. Such a truncation would have raised Bump, the number that the proxy adds
		// to leader epochs.
		return
	case c.next.v != p.offset:
		return // The client has chosen a new offset, so its position is not left over from before the truncation.
	}

	if s := l.Open(); s.Kind == epoch.Mirrored && s.VStart < p.offset && f.h.count.MissedTruncation != nil {
		f.h.count.MissedTruncation(p.partKey.Topic, p.partKey.Partition)
	}
}

// check validates the client's offset and last fetched epoch, as a broker does before it reads. It uses the offsets and epochs that clients
// see, which the ledger describes. It doesn't validate the client's current leader epoch, because the broker does that in the Fetch.
func (p *fetchPart) check(e logEnds, start int64) (epoch.FetchAnswer, epoch.Entry) {
	shown, last := p.currentEpoch, p.lastEpoch
	if shown < 0 {
		shown = math.MaxInt32
	}
	if isNativeEpoch(p.log.Log, last) {
		// The last fetched epoch began with or after the failover, so only the broker knows where it ends. The Fetch or checkNativeEpoch
		// checks it with the broker.
		last = -1
	}
	return p.log.Log.CheckFetch(epoch.FetchCheck{
		Offset: p.offset, CurrentLeaderEpoch: -1, LastFetchedEpoch: last, LeaderEpoch: shown,
		Start: start, VirtualEnd: e.virtual, Position: e.position, EverShown: e.shown,
	})
}

// resume continues the read at the broker's offset that the connection has cached from its last response. If no usable offset is cached for
// the client's position, resume looks the offset up.
func (f *fetch) resume(p *fetchPart, done func()) {
	c := f.x.State().cursor(p.partKey, p.log)
	if m, ok := c.find(p.offset); ok && f.mayResumeAt(p, c, m.p) {
		p.p = m.p
		p.prevEnd = m.prevEnd
		done()
		return
	}
	f.lookUpInBudget(p, f.seek, done)
}

// mayResumeAt reports whether a read may begin at the broker offset that the connection has cached for the client's position. An earlier
// read may have skipped hidden batches to reach that offset. Reusing the offset can then be unsafe, because an unclean election may have
// replaced those batches with clients' records.
func (f *fetch) mayResumeAt(p *fetchPart, c *cursor, at int64) bool {
	switch {
	case f.rounds > 0:
		return true // This is a later round of the same request, which would otherwise read the same hidden batches for ever.
	case at == c.resumeAt:
		// The last request reached its read limit at this offset, among hidden batches. If each request began before them again, none would
		// get past them.
		return true
	}
	// The cached offset must not be reused if the earlier read skipped hidden batches that were written after the failover. An unclean
	// election may have replaced those batches with clients' records.
	return !p.skipsHiddenNative(at)
}

// seek looks up the broker's offset to read from.
func (f *fetch) seek(p *fetchPart, done func()) {
	if !f.boundsPrefetched {
		f.boundsPrefetched = true
		prefetchBounds(f.readersNeedingLookup(), func() { f.seek(p, done) })
		return
	}

	r := f.reader(p.partKey)
	r.dropStaleBounds(p.log)
	f.replicaBounds(p, r, func(code int16) {
		if code != 0 {
			p.p = 0
			p.refuse(code)
			done()
			return
		}
		r.startOrLowerBound(p.log, p.offset, func(start int64, code int16) {
			switch {
			case code != 0:
				p.refuse(code)
				done()
			case p.offset < start:
				f.recheckPosition(p, done) // The offset seems to lie below the log start (H12).
			case nativeSpan(p.log.Log) != nil:
				// The partition has failed over, so the broker itself checks the offset against the log's end.
				f.locate(p, r, -1, done)
			case p.offset <= max(endBelow(p.log, r.end).position, p.log.Log.Open().VStart):
				f.locate(p, r, -1, done) // The log is known to reach the offset, so the log's end need not be read.
			default:
				r.findEnds(p.log, r.end, func(e logEnds, code int16) {
					switch {
					case code != 0:
						p.refuse(code)
						done()
					case p.offset > e.position:
						f.recheckPosition(p, done) // The offset seems to lie above the log's end (H12).
					default:
						f.locate(p, r, e.virtual, done)
					}
				})
			}
		})
	})
}

// readersNeedingLookup returns the log readers of the partitions for which the client's offset must still be translated to the broker's.
// These are the partitions without a cached translation, and those whose imminent failover will invalidate the cache.
func (f *fetch) readersNeedingLookup() (readers []*logReader) {
	for _, p := range f.parts {
		if !p.mirror {
			continue
		}
		log := f.h.partition(p.partKey, p.id)
		known := false
		if c := f.x.State().cursors[p.partKey]; c != nil && log != nil && c.spans == spanVersionOf(log) {
			_, known = c.find(p.offset)
		}
		if log != nil && (!known || log.Prepared()) {
			readers = append(readers, f.reader(p.partKey))
		}
	}
	return readers
}

// locate translates the client's offset to the broker's offset to read from. It caches the result for the connection's next Fetch. The
// parameter seen is the log's end as clients see it, or -1 if unknown. Later responses on the connection report a high watermark of at
// least that end.
func (f *fetch) locate(p *fetchPart, r *logReader, seen int64, done func()) {
	found := func(at int64, code int16) {
		p.p = at
		p.prevEnd = -1
		if code != 0 {
			p.p = 0
			p.refuse(code)
		} else {
			c := f.x.State().cursor(p.partKey, p.log)
			c.advance(readPosition{p.offset, at, -1})
			c.seen = max(c.seen, seen)
		}
		done()
	}
	if p.inJump {
		r.bounds(func(code int16) { found(max(p.offset, r.start), code) })
		return
	}
	r.locate(p.log, p.offset, found)
}

// recheckPosition reads the ledger and the log's end again before the proxy sends a response that would make the client reset its position
// or truncate (H12). If the reads fail, the client gets a retriable error.
func (f *fetch) recheckPosition(p *fetchPart, done func()) {
	f.h.syncLedger(f.x, func(ok bool) {
		p.log = f.h.partition(p.partKey, p.id)
		if !ok || p.log == nil {
			p.refuse(retryLater)
			done()
			return
		}
		f.rereadBounds(p, f.reader(p.partKey), done)
	})
}

// rereadBounds reads the log's start and end again, and then checks the client's position against them.
func (f *fetch) rereadBounds(p *fetchPart, r *logReader, done func()) {
	refuse := func(code int16) bool {
		if code != 0 {
			p.refuse(code)
			done()
		}
		return code != 0
	}
	r.hasBounds = false
	r.checkNative(p.log, true, func(code int16) {
		if refuse(code) {
			return
		}
		r.bounds(func(code int16) {
			if refuse(code) {
				return
			}
			r.startForOffset(p.log, p.offset, func(start int64, code int16) {
				if refuse(code) {
					return
				}
				r.findEnds(p.log, r.end, func(e logEnds, code int16) {
					if !refuse(code) {
						f.checkNativeEpoch(p, r, e, start, done)
					}
				})
			})
		})
	})
}

// checkNativeEpoch checks whether the client's log has diverged after the failover. If the client's last fetched epoch began with or after
// the failover, checkNativeEpoch requests that epoch's end from the broker. Unless that shows an error or a divergence, it goes on to
// validate and translate the client's offset (checkAndLocate).
func (f *fetch) checkNativeEpoch(p *fetchPart, r *logReader, e logEnds, start int64, done func()) {
	if nativeSpan(p.log.Log) != nil && !p.refusalChecked {
		// An offset above the high watermark may still be in range. The broker decides that.
		e = logEnds{maxOffset, maxOffset, -1}
	}
	if !isNativeEpoch(p.log.Log, p.lastEpoch) {
		f.checkAndLocate(p, r, e, start, done)
		return
	}
	r.endOffset(p.log, p.lastEpoch, func(at int32, end int64, code int16) {
		switch {
		case code != 0:
			p.refuse(code)
		case at < 0 || p.offset < start:
			// The log doesn't have the client's last fetched epoch, or no longer has the client's offset.
			p.refuse(kerr.OffsetOutOfRange.Code)
		case at < p.lastEpoch || end < p.offset:
			// The client has read records that this log doesn't have, and must truncate to where the logs diverge.
			p.refuse(0)
			p.diverging = epoch.Entry{Epoch: at, Start: end}
		default:
			f.checkAndLocate(p, r, e, start, done)
			return
		}
		done()
	})
}

// checkAndLocate checks the client's position against the log's start offset and its end offsets e. If the position is valid,
// checkAndLocate translates it to the broker's offset to read from. Otherwise it sets an error or a diverging epoch for the partition.
func (f *fetch) checkAndLocate(p *fetchPart, r *logReader, e logEnds, start int64, done func()) {
	result, split := p.check(e, start)
	c := f.x.State().cursor(p.partKey, p.log)
	c.aboveEndAt = time.Time{}
	if result == epoch.FetchNotAvailable {
		c.aboveEndAt = f.h.now()
	}
	switch result {
	case epoch.FetchRead, epoch.FetchEmpty:
		if e.virtual == maxOffset {
			e.virtual = -1
		}
		f.locate(p, r, e.virtual, done)
		return
	case epoch.FetchNotAvailable:
		// The offset is above the log's end, but clients may have seen it before, for example if the destination has since lost records.
		// The mirror will copy those records again, so the client waits at the log's end.
		f.locate(p, r, e.virtual, done)
		return
	case epoch.FetchUnknownEpoch:
		p.refuse(kerr.UnknownLeaderEpoch.Code)
	case epoch.FetchDiverging:
		p.refuse(0)
		p.diverging = split
	case epoch.FetchOutOfRange:
		p.refuse(kerr.OffsetOutOfRange.Code)
	default:
		p.refuse(retryLater)
	}
	done()
}
