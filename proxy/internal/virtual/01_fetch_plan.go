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

// This file plans a Fetch. The session decides which partitions are read, and a look-up finds their physical offsets.
// Some partitions get an error from the proxy instead.

// fetchPart is one partition of a running Fetch.
type fetchPart struct {
	wanted
	mirror  bool
	partKey partkey.Key // of a mirror partition

	log   *ledger.Partition // the snapshot it was planned under
	p     int64             // physical offset to read from
	chain int64             // chain end there, -1: not known
	code  int16             // the proxy's own error; an error from the broker takes precedence
	split epoch.Entry       // the proxy's own DivergingEpoch, if its epoch is >= 0
	// unfenced is set if the broker must not check the client's leader epoch, because the epoch shown is ahead of the
	// broker's plus the bump (see shownEpoch).
	unfenced bool
	// otherLeader is set if this round's answer proves no hole (see checkLeader).
	otherLeader bool
	// inJump is set if the offset is the brokers' (see detach_same_offsets.go). The batches then keep their physical offsets.
	inJump bool
	// hurried is set once a round has not waited for records, because the reader stands before the source's last markers.
	hurried bool
	// tried is set once outOfRange has checked a refusal by the broker.
	tried bool
	// sided is set if the partition goes into the read_uncommitted side request. A Fetch has one isolation level for
	// all its partitions (H16).
	sided bool
	// uncommitted says that the broker's newest answer is from that request, and so names no aborted transactions.
	uncommitted bool
	// passed is set if the answer is an error from the broker.
	passed bool

	// absent is set if the broker left the partition out. The proxy then leaves it out too.
	absent  bool
	outcome outcome
	answer  protocol.FetchPartition
}

// outcome is the result of one round for one partition.
type outcome uint8

const (
	outNothing outcome = iota // the broker had no batches
	outMoved                  // all batches were hidden, and reading continues behind them
	outHeld                   // a batch may not be shown yet
	outAgain                  // the partition needs another, different request
	outAnswer                 // data, an error, or something else that the client waits for
)

// decided reports whether the proxy has its answer without reading records.
func (p *fetchPart) decided() bool { return p.code != 0 || p.split.Epoch >= 0 }

func (p *fetchPart) refuse(code int16) {
	p.code = code
	p.split = epoch.Entry{Epoch: -1, Start: -1}
}

// wantedOf lists what a Fetch request names.
func wantedOf(q *protocol.FetchRequest) (parts []wanted, forgotten []wantedKey) {
	for i := range q.Topics {
		t := &q.Topics[i]
		for _, p := range t.Partitions {
			parts = append(parts, wanted{
				topic: t.Name, id: t.ID, partition: p.Partition, offset: p.FetchOffset,
				currentEpoch: p.CurrentLeaderEpoch, lastEpoch: p.LastFetchedEpoch, logStart: p.LogStartOffset, maxBytes: p.MaxBytes,
			})
		}
	}
	for _, t := range q.Forgotten {
		for _, p := range t.Partitions {
			forgotten = append(forgotten, wantedKey{t.Name, t.ID, p})
		}
	}
	return parts, forgotten
}

// sessionPlan says how a Fetch is served, given its session fields.
type sessionPlan struct {
	forward bool
	code    int16         // session error
	session *fetchSession // nil unless the proxy keeps the session
	full    bool          // every partition is answered
	wants   []wanted
}

// planSession applies KIP-227 to the sessions that the proxy keeps, and decides whether the request can be forwarded
// unchanged.
func (h *Handlers) planSession(st *ConnState, q *protocol.FetchRequest) sessionPlan {
	parts, forgotten := wantedOf(q)
	version := h.view.TopicsVersion() // read first, so that a topic added meanwhile changes it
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
		// This is a full Fetch, which ends the session that it names.
		_, ours := st.sessions[q.SessionID]
		delete(st.sessions, q.SessionID)
		creates := q.Version >= 7 && q.SessionEpoch == sessionEpochInitial
		switch {
		case !mirrored && !ours:
			if creates {
				st.passedVersion = version
				st.hasPassed = true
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
		// A broker's session would return hidden batches again and again, so only the proxy may keep one with a mirror partition. The
		// error makes the client open a new session (M3).
		return sessionPlan{code: kerr.FetchSessionIDNotFound.Code}
	case fs == nil && !st.hasPassed:
		// No request to open a session has passed to the broker on this connection. So this may be a session of the proxy that has
		// ended with an earlier connection, and the client must open a new one.
		return sessionPlan{code: kerr.FetchSessionIDNotFound.Code}
	case fs == nil && st.passedVersion != version:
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
	if len(fs.parts) == 0 { // a broker ends an empty session too
		delete(st.sessions, q.SessionID)
		return sessionPlan{full: true}
	}
	fs.epoch = nextSessionEpoch(fs.epoch)
	return sessionPlan{session: fs, wants: fs.wants()}
}

// plan prepares each mirror partition and then asks the broker.
func (f *fetch) plan() {
	f.surveyed = false
	f.time.left = fetchLookupTime
	inTurn(len(f.parts), func(i int, next func()) {
		if p := f.parts[i]; p.mirror {
			f.planPart(p, next)
			return
		}
		next()
	}, f.ask)
}

// planPart finds the physical offset to read a mirror partition from, or refuses the partition.
func (f *fetch) planPart(p *fetchPart, done func()) {
	p.refuse(0)
	p.log = f.h.partition(p.partKey, p.id)
	switch {
	case f.q.Version < 4: // the broker would convert the batches and lose their stamps (M16)
		p.refuse(kerr.UnsupportedVersion.Code)
		done()
		return
	case p.log == nil:
		p.refuse(f.h.unserved(p.partKey))
		done()
		return
	}

	p.inJump = f.h.inJump(p.log, p.offset)
	f.blind(p)
	f.straggling(p)
	if _, ok := physicalEpoch(p.log, p.currentEpoch); !ok {
		// The client's leader epoch is from before the epoch shown was raised, so it may not know of a cut or a failover.
		p.refuse(kerr.FencedLeaderEpoch.Code)
		done()
		return
	}

	// The log's end is not checked yet. It moves all the time, and most readers continue where their last answer ended.
	first := p.log.Log.Start
	switch answer, _ := p.check(ends{maxOffset, maxOffset, maxOffset}, first); answer {
	case epoch.FetchRead:
		if c := f.x.State().cursor(p.partKey, p.log); !c.early.IsZero() && f.h.now().Sub(c.early) >= earlyAgain {
			// The client has been waiting above the log's end, and its offset may be out of range after all.
			f.inTime(p, f.confirm, done)
			return
		}
		f.resume(p, done)
	case epoch.FetchUnknownEpoch:
		p.refuse(kerr.UnknownLeaderEpoch.Code)
		done()
	default:
		// The client would reset or truncate, but this instance's view may only be lagging (H12).
		f.inTime(p, f.confirm, done)
	}
}

// inTime runs a partition's look-up, or refuses the partition for now if the others have used up the time.
func (f *fetch) inTime(p *fetchPart, lookup func(p *fetchPart, done func()), done func()) {
	f.time.run(&p.code, func(done func()) { lookup(p, done) }, done)
}

// blind counts, for a metric, the readers above a cut that send no epochs. Neither the proxy nor Kafka itself can tell them of the cut,
// so they miss the records that replace the cut ones. The cursor c has what this connection has last read of the partition.
func (f *fetch) blind(p *fetchPart) {
	c := f.x.State().cursors[p.partKey]
	l := p.log.Log
	switch {
	case c == nil:
		return // The connection has not read the partition before.
	case p.currentEpoch >= 0 || p.lastEpoch >= 0:
		return // The reader sends an epoch, by which it learns of a cut.
	case c.bump >= l.Bump:
		// A cut of visible records raises Bump, which is added to the leader epochs that clients see. It has not risen since the last
		// Fetch.
		return
	case c.next.v != p.offset:
		return // The client has chosen a new offset, so its position is not left over from before the cut.
	}

	if s := l.Open(); s.Kind == epoch.Mirrored && s.VStart < p.offset && f.h.count.Blind != nil {
		f.h.count.Blind(p.partKey.Topic, p.partKey.Partition)
	}
}

// check validates the position against the virtual log, as a broker does before it reads. The real broker checks the
// current leader epoch.
func (p *fetchPart) check(e ends, start int64) (epoch.FetchAnswer, epoch.Entry) {
	shown, last := p.currentEpoch, p.lastEpoch
	if shown < 0 {
		shown = math.MaxInt32
	}
	if asksBroker(p.log.Log, last) {
		last = -1 // the broker checks it, in the Fetch itself or for settleNative
	}
	return p.log.Log.CheckFetch(epoch.FetchCheck{
		Offset: p.offset, CurrentLeaderEpoch: -1, LastFetchedEpoch: last, LeaderEpoch: shown,
		Start: start, VirtualEnd: e.virtual, Position: e.position, EverShown: e.shown,
	})
}

// resume reads on where the connection's last response ended, or else looks the offset up. The cursor remembers the broker's (physical)
// offset m.p for the offset that the client was to ask for next.
func (f *fetch) resume(p *fetchPart, done func()) {
	c := f.x.State().cursor(p.partKey, p.log)
	if m, ok := c.find(p.offset); ok && f.mayResumeAt(p, c, m.p) {
		p.p = m.p
		p.chain = m.chain
		done()
		return
	}
	f.inTime(p, f.seek, done)
}

// mayResumeAt reports whether the read may begin at physical offset at, which the cursor has kept for the client's offset. The doubt is
// about an offset that lies beyond hidden batches which an earlier read has skipped.
func (f *fetch) mayResumeAt(p *fetchPart, c *cursor, at int64) bool {
	switch {
	case f.rounds > 0:
		return true // The same request asks the broker again, and would otherwise read the same hidden batches for ever.
	case at == c.far:
		return true // The last request gave up here, among too many hidden batches. Beginning before them again would never end.
	}
	// An offset is astray if it skips hidden batches among the records that clients have written since the failover. It holds for one
	// request only, because an unclean election may put clients' records in their place.
	return !p.astray(at)
}

// seek looks up the physical offset to read from.
func (f *fetch) seek(p *fetchPart, done func()) {
	if !f.surveyed {
		f.surveyed = true
		survey(f.adrift(), func() { f.seek(p, done) })
		return
	}

	r := f.reader(p.partKey)
	r.stillSurveyed(p.log)
	f.replicaBounds(p, r, func(code int16) {
		if code != 0 {
			p.p = 0
			p.refuse(code)
			done()
			return
		}
		r.startFor(p.log, p.offset, func(start int64, code int16) {
			switch {
			case code != 0:
				p.refuse(code)
				done()
			case p.offset < start:
				f.confirm(p, done) // The offset seems to lie below the log start (H12).
			case nativeSpan(p.log.Log) != nil:
				f.locate(p, r, -1, done) // The broker knows the end, and checks the offset against it.
			case p.offset <= max(endBelow(p.log, r.end).position, p.log.Log.Open().VStart):
				f.locate(p, r, -1, done) // The log is known to reach the offset, so its tail need not be read.
			default:
				r.tail(p.log, r.end, func(e ends, code int16) {
					switch {
					case code != 0:
						p.refuse(code)
						done()
					case p.offset > e.position:
						f.confirm(p, done) // The offset seems to lie above the log's end (H12).
					default:
						f.locate(p, r, e.virtual, done)
					}
				})
			}
		})
	})
}

// adrift returns the readers of the partitions for which the connection knows no physical offset, or will know none after
// a stop that may land any moment.
func (f *fetch) adrift() (readers []*reader) {
	for _, p := range f.parts {
		if !p.mirror {
			continue
		}
		log := f.h.partition(p.partKey, p.id)
		known := false
		if c := f.x.State().cursors[p.partKey]; c != nil && log != nil && c.spans == spansOf(log) {
			_, known = c.find(p.offset)
		}
		if log != nil && (!known || log.Prepared()) {
			readers = append(readers, f.reader(p.partKey))
		}
	}
	return readers
}

// locate sets the physical offset to read from, and notes it in the cursor. seen is the virtual end if the caller has read
// it, or else -1.
func (f *fetch) locate(p *fetchPart, r *reader, seen int64, done func()) {
	found := func(at int64, code int16) {
		p.p = at
		p.chain = -1
		if code != 0 {
			p.p = 0
			p.refuse(code)
		} else {
			c := f.x.State().cursor(p.partKey, p.log)
			c.advance(mark{p.offset, at, -1})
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

// confirm reads the ledger and the log's end again before an answer that would make the client reset or truncate (H12).
// If that fails, the client gets a retriable error.
func (f *fetch) confirm(p *fetchPart, done func()) {
	f.h.reread(f.x, func(ok bool) {
		p.log = f.h.partition(p.partKey, p.id)
		if !ok || p.log == nil {
			p.refuse(retryLater)
			done()
			return
		}
		f.look(p, f.reader(p.partKey), done)
	})
}

// look reads the log's start and end again, and then settles the answer.
func (f *fetch) look(p *fetchPart, r *reader, done func()) {
	refuse := func(code int16) bool {
		if code != 0 {
			p.refuse(code)
			done()
		}
		return code != 0
	}
	r.bounded = false
	r.sound(p.log, true, func(code int16) {
		if refuse(code) {
			return
		}
		r.bounds(func(code int16) {
			if refuse(code) {
				return
			}
			r.startAt(p.log, p.offset, func(start int64, code int16) {
				if refuse(code) {
					return
				}
				r.tail(p.log, r.end, func(e ends, code int16) {
					if !refuse(code) {
						f.settleNative(p, r, e, start, done)
					}
				})
			})
		})
	})
}

// settleNative asks the broker about a last fetched epoch of the open native span. It leaves all other cases to settle.
func (f *fetch) settleNative(p *fetchPart, r *reader, e ends, start int64, done func()) {
	if nativeSpan(p.log.Log) != nil && !p.tried {
		// An offset above the high watermark may still be in range. The broker decides that.
		e = ends{maxOffset, maxOffset, -1}
	}
	if !asksBroker(p.log.Log, p.lastEpoch) {
		f.settle(p, r, e, start, done)
		return
	}
	r.endOffset(p.log, p.lastEpoch, func(at int32, end int64, code int16) {
		switch {
		case code != 0:
			p.refuse(code)
		case at < 0 || p.offset < start:
			// The log doesn't know the client's last fetched epoch, or no longer has its offset.
			p.refuse(kerr.OffsetOutOfRange.Code)
		case at < p.lastEpoch || end < p.offset:
			// The client has read records that this log lacks, and must truncate to where the logs diverge.
			p.refuse(0)
			p.split = epoch.Entry{Epoch: at, Start: end}
		default:
			f.settle(p, r, e, start, done)
			return
		}
		done()
	})
}

// settle checks the client's position against the log start and the ends that look has read. It then locates the offset,
// or refuses the partition.
func (f *fetch) settle(p *fetchPart, r *reader, e ends, start int64, done func()) {
	answer, split := p.check(e, start)
	c := f.x.State().cursor(p.partKey, p.log)
	c.early = time.Time{}
	if answer == epoch.FetchNotAvailable {
		c.early = f.h.now()
	}
	switch answer {
	case epoch.FetchRead, epoch.FetchEmpty:
		if e.virtual == maxOffset {
			e.virtual = -1
		}
		f.locate(p, r, e.virtual, done)
		return
	case epoch.FetchNotAvailable:
		// The offset may have been shown before, and nothing was cut. The client waits at the end until the records are
		// back.
		f.locate(p, r, e.virtual, done)
		return
	case epoch.FetchUnknownEpoch:
		p.refuse(kerr.UnknownLeaderEpoch.Code)
	case epoch.FetchDiverging:
		p.refuse(0)
		p.split = split
	case epoch.FetchOutOfRange:
		p.refuse(kerr.OffsetOutOfRange.Code)
	default:
		p.refuse(retryLater)
	}
	done()
}
