package virtual

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// epochLookup is one mirror partition in an OffsetForLeaderEpoch request.
type epochLookup struct {
	key     partkey.Key
	current int32
	asked   int32
	log     *ledger.Partition
	native  bool                                             // the broker's answer is mapped
	raw     *kmsg.OffsetForLeaderEpochResponseTopicPartition // what the broker says, nil: nothing
	code    int16
	epoch   int32
	end     int64

	// anchor is the native span if the question to the broker also checks that it is sound. After a switch, librdkafka asks about
	// each partition in a request of its own.
	anchor *epoch.Span
	ended  bool // see [Handlers.justEnded]
	ending bool // see [Handlers.aboutToEnd]
	check  nativeCheck
	reader *reader
}

// epochLookups is one OffsetForLeaderEpoch request that names a mirror topic. The
// answer comes from the ledger's epoch chain. The request still goes to the
// broker, which authorises the client and tells whether the epoch is above the one
// shown.
type epochLookups struct {
	h     *Handlers
	x     Exchange
	parts []*epochLookup
	spent int64
	time  lookupTime
	resp  *kmsg.OffsetForLeaderEpochResponse
}

func (h *Handlers) handleOffsetForLeaderEpoch(x Exchange, version int16, body []byte) {
	q, err := protocol.DecodeOffsetForLeaderEpochRequest(version, body)
	if err != nil {
		badRequest(x, err)
		return
	}
	h.awaitComplete(x, q, 0)
}

// completeWait bounds the wait for this instance to read the rest of the ledger, after it has read that a switch is decided.
const completeWait = time.Second

// awaitComplete starts the look-ups once [Handlers.aboutToEnd] can tell.
func (h *Handlers) awaitComplete(x Exchange, q *kmsg.OffsetForLeaderEpochRequest, waited time.Duration) {
	for _, t := range q.Topics {
		for _, asked := range t.Partitions {
			p := h.partition(partkey.Of(t.Topic, asked.Partition), [16]byte{})
			if waited < completeWait && h.awaitsLastCheckpoint(p) {
				// A response now could call the epoch unknown, and franz-go would pay seconds for the retry.
				x.After(rereadPoll, func() { h.awaitComplete(x, q, waited+rereadPoll) })
				return
			}
		}
	}
	h.lookUpEpochs(x, q)
}

// awaitsLastCheckpoint reports whether a switch has irrevocably moved a partition's clients here, while this instance can't tell yet
// where the copy ends. A checkpoint is the ledger entry that tells that. p may be nil.
func (h *Handlers) awaitsLastCheckpoint(p *ledger.Partition) bool {
	if !p.Prepared() || p.Record.State != epoch.StateMirroring {
		return false // No switch is about to fail the partition over, or it is no longer being mirrored.
	}
	// Due means that the switch is decided, and only the partition's failover is left to do. Complete means that this instance has also
	// read the last checkpoint, which lies in another ledger partition. If the source is lost, only the failover tells where the copy
	// ends (W35).
	return h.clientsOf(p).RoleOf(p).Due() && !h.switches.CopyComplete(p)
}

func (h *Handlers) lookUpEpochs(x Exchange, q *kmsg.OffsetForLeaderEpochRequest) {
	f := &epochLookups{h: h, x: x, time: lookupTime{h.now, lookupPatience}}
	for i := range q.Topics {
		t := &q.Topics[i]
		if !h.view.HasTopic(t.Topic) {
			continue
		}
		for j := range t.Partitions {
			p := &t.Partitions[j]
			l := &epochLookup{key: partkey.Of(t.Topic, p.Partition), current: p.CurrentLeaderEpoch, asked: p.LeaderEpoch}
			l.log = h.partition(l.key, [16]byte{})
			p.CurrentLeaderEpoch = -1
			p.LeaderEpoch = 0
			if l.log != nil {
				p.CurrentLeaderEpoch = fencedBy(l.log, l.current)
				// The broker answers (-1, -1) if the epoch is above the one shown. For an epoch of
				// the open native span, the broker also knows the end.
				p.LeaderEpoch = max(l.asked-l.log.Log.Bump, 0)
				l.native = asksBroker(l.log.Log, l.asked)
				if l.native {
					p.LeaderEpoch = l.asked - l.log.Log.Open().Bump
				} else if s := nativeSpan(l.log.Log); s != nil && s.PStart > 0 && l.asked < l.log.Log.Chain.Newest() {
					p.LeaderEpoch = s.PEpoch
					l.anchor = s
				} else {
					l.ending = h.aboutToEnd(l)
					if l.ending {
						p.LeaderEpoch = l.log.Log.Open().PEpoch
					}
				}
				l.ended = !l.native && h.justEnded(l)
			}
			f.parts = append(f.parts, l)
		}
	}
	if len(f.parts) == 0 {
		x.Forward()
		return
	}
	ask(x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
		f.resp = r
		f.index()
		f.prepare(func() { inTurn(len(f.parts), func(i int, next func()) { f.answer(f.parts[i], next) }, f.reply) })
	})
}

// validating is how long after a stop, which is a partition's failover, its consumers may take to validate their positions.
const validating = time.Minute

// justEnded reports whether a client asks for the epoch that a stop has just ended. The ledger alone then answers, which saves two
// requests for each partition. The log start could raise that end only if records from after the stop were deleted already, and
// no record of that epoch lies in between (F12).
func (h *Handlers) justEnded(l *epochLookup) bool {
	found, end := l.log.Log.EndOffsetFor(l.asked, epoch.MaxVirtualOffset)
	native := nativeSpan(l.log.Log)
	left := l.log.Record.Left

	// native holds what clients have written since the stop, and is nil without one. The epoch must end just where that begins. left is
	// the stop's result, with its time.
	endedByStop := native != nil && found == l.asked && end == native.VStart
	return endedByStop && left != nil && h.now().Sub(left.At) < validating
}

// aboutToEnd reports whether a client asks for an epoch that the stop of a planned switch will end. It gets the answer that it
// would get after the stop. An epoch without records would otherwise be unknown until then, and franz-go pays seconds for a retry.
func (h *Handlers) aboutToEnd(l *epochLookup) bool {
	log := l.log.Log
	if h.switches == nil {
		// These handlers know of no switches.
		return false
	}
	// The stop will end the newest mirrored epoch (Chain.Newest), and all epochs between it and the one that Metadata shows now.
	// Complete says that the switch is decided and the copy's end is known, so the response can't change any more.
	endedByStop := l.asked >= max(log.Chain.Newest(), 0) && l.asked < log.Shown(log.Open().PEpoch)
	return endedByStop && h.switches.CopyComplete(l.log)
}

// prepare asks the questions that the partitions have in common (lookup_bounds.go).
func (f *epochLookups) prepare(done func()) {
	var checks []*nativeCheck
	var readers []*reader
	for _, l := range f.parts {
		if l.log == nil || l.raw == nil || l.raw.ErrorCode != 0 {
			continue
		}
		l.check = nativeCheck{key: l.key, log: l.log}
		l.reader = &reader{h: f.h, x: f.x, key: l.key, spent: &f.spent}
		if l.anchor != nil && l.raw.EndOffset >= l.anchor.PStart {
			f.x.State().cursor(l.key, l.log).sound = f.h.now()
		} else {
			checks = append(checks, &l.check)
		}
		l.ending = l.ending && l.raw.EndOffset == checkpointed(l.log) // otherwise the checkpoint is not the last one after all
		if !l.native && !l.ended && !l.ending {
			readers = append(readers, l.reader)
		}
	}
	f.h.sound(f.x, true, checks, func() { survey(readers, done) })
}

// checkpointed returns the physical end of a mirrored log, as far as the ledger knows.
func checkpointed(p *ledger.Partition) int64 {
	end := p.Log.Open().PStart
	if cp := checkpointOf(p); cp != nil {
		end = max(end, cp.P)
	}
	return end
}

// index matches the broker's answers to the look-ups. A partition that the client
// named twice has two answers, in the order of the request.
func (f *epochLookups) index() {
	asked := make(map[partkey.Key][]*epochLookup, len(f.parts))
	for _, l := range f.parts {
		asked[l.key] = append(asked[l.key], l)
	}
	for i := range f.resp.Topics {
		t := &f.resp.Topics[i]
		for j := range t.Partitions {
			k := partkey.Of(t.Topic, t.Partitions[j].Partition)
			if ls := asked[k]; len(ls) > 0 {
				ls[0].raw = &t.Partitions[j]
				asked[k] = ls[1:]
			}
		}
	}
}

// reply puts what was found into the broker's answer.
func (f *epochLookups) reply() {
	for _, l := range f.parts {
		if a := l.raw; a != nil {
			a.ErrorCode = l.code
			a.LeaderEpoch = l.epoch
			a.EndOffset = l.end
		}
	}
	replyKmsg(f.x, f.resp)
}

// answer decides about one partition.
func (f *epochLookups) answer(l *epochLookup, next func()) {
	l.epoch = -1
	l.end = -1
	raw := l.raw
	now := f.h.partition(l.key, [16]byte{})
	switch {
	case raw == nil:
		next()
		return
	case raw.ErrorCode != 0:
		l.code = raw.ErrorCode
		next()
		return
	case now == nil || l.log == nil:
		l.code = f.h.unserved(l.key)
		next()
		return
	}
	if fencedSince(l.log, now, l.current) {
		// A cut or a failover has outdated the client's current leader epoch, so it must refresh its metadata first.
		l.code = kerr.FencedLeaderEpoch.Code
		next()
		return
	}
	if l.ending {
		l.epoch = l.log.Log.Chain.Newest()
		l.end = l.log.Position()
		if l.epoch < 0 {
			l.epoch = l.asked
		}
		next()
		return
	}

	above := raw.EndOffset < 0 // The requested epoch, less the bump, is above the broker's own.
	if spansOf(now) != spansOf(l.log) {
		// The partition was stopped, or started again, meanwhile.
		l.code = retryLater
		next()
		return
	}
	l.log = now
	f.time.run(&l.code, func(next func()) { f.look(l, above, next) }, next)
}

// look answers for a partition whose ledger has not changed since the broker was asked.
func (f *epochLookups) look(l *epochLookup, above bool, next func()) {
	r := l.reader
	now := l.log
	raw := l.raw
	r.stillSurveyed(now)
	// After any answer the client treats its position as valid under the current
	// leader epoch. So if the broker has lost records below the native span, even
	// older epochs get no answer until the owner has repaired the log.
	r.stillSound(&l.check, now, func(code int16) {
		switch {
		case code != 0:
			l.code = code
			next()
		case !above && l.ended:
			l.epoch, l.end = now.Log.EndOffsetFor(l.asked, epoch.MaxVirtualOffset)
			next()
		case above || !l.native:
			f.fromChain(l, r, above, next)
		default:
			s := nativeSpan(now.Log)
			l.epoch, l.end = joined(now.Log, s, answeredEpoch(f.resp.Version, raw, l.asked-s.Bump), raw.EndOffset)
			next()
		}
	})
}

// fromChain answers from the ledger's chain. If above is set, the requested epoch
// is above the broker's own.
func (f *epochLookups) fromChain(l *epochLookup, r *reader, above bool, next func()) {
	f.lookUp(l, r, func() {
		switch {
		case l.code != 0 || l.end >= 0 || l.asked < 0:
			next()
		case !above:
			// The epoch is possible but not in the chain. This instance's view may lag, or the
			// epoch is just beginning, so the client must retry (H12).
			l.code = kerr.UnknownLeaderEpoch.Code
			next()
		default:
			f.confirm(l, r, next)
		}
	})
}

// lookUp asks the chain, with a position that is re-read from the log.
func (f *epochLookups) lookUp(l *epochLookup, r *reader, done func()) {
	r.bounds(func(code int16) {
		if code != 0 {
			l.code = code
			done()
			return
		}
		r.virtualStart(l.log, func(start int64, code int16) {
			if code != 0 {
				l.code = code
				done()
				return
			}
			r.tail(l.log, r.end, func(e ends, code int16) {
				l.code = code
				if code == 0 && !f.renew(l) {
					l.code = retryLater
				} else if code == 0 {
					// The mirror copies a tail again that the destination has lost. So the newest
					// epoch reaches to the highest end ever shown, and no client truncates. If that
					// end is unknown, the answer is the largest offset.
					l.epoch, l.end = l.log.Log.EndOffsetFrom(l.asked, start, max(e.position, min(e.shown, epoch.MaxVirtualOffset)))
				}
				done()
			})
		})
	})
}

// renew switches to the ledger's newest record, and reports whether it still has
// the same spans. While the log's end was read, records of a newer epoch may have
// arrived. The old chain would count them to the epoch before.
func (f *epochLookups) renew(l *epochLookup) (ok bool) {
	now := f.h.partition(l.key, [16]byte{})
	if now == nil || spansOf(now) != spansOf(l.log) {
		return false
	}
	l.log = now
	return true
}

// confirm repeats the look-up after the ledger has been read to its end again. The
// answer (-1, -1) needs this care, because it makes clients reset their position
// and makes another cluster's mirror drop its whole log (H12).
func (f *epochLookups) confirm(l *epochLookup, r *reader, done func()) {
	f.h.reread(f.x, func(ok bool) {
		l.log = f.h.partition(l.key, [16]byte{})
		if !ok || l.log == nil {
			l.code = retryLater
			done()
			return
		}
		r.bounded = false
		f.lookUp(l, r, done)
	})
}
