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

// epochLookup holds the state of one mirror partition in an OffsetForLeaderEpoch request: the requested epoch, the broker's result, and the
// epoch and end offset to return to the client.
type epochLookup struct {
	key       partkey.Key
	current   int32
	requested int32
	log       *ledger.Partition
	// native is set if the requested epoch began with or after the failover. The client then gets the broker's result, translated.
	native bool
	raw    *kmsg.OffsetForLeaderEpochResponseTopicPartition // the broker's result, or nil if it returned none
	code   int16
	epoch  int32
	end    int64

	// checkedSpan is the range of the log that clients have written since the failover. It is set only if the request to the broker also
	// checks that no record below that range was lost. This saves a round trip, which matters because librdkafka sends a separate request
	// for each partition after a switch.
	checkedSpan *epoch.Span
	ended       bool // a recent failover has ended the requested epoch (see [Handlers.justEnded])
	ending      bool // a planned switch is about to end the requested epoch (see [Handlers.aboutToEnd])
	check       nativeCheck
	reader      *logReader
}

// epochLookups holds the state of one client's OffsetForLeaderEpoch request that includes a mirror topic. The results come from the leader
// epoch history in the ledger. The request still goes to the broker, which authorises the client and shows whether the requested epoch is
// above the current one.
type epochLookups struct {
	h            *Handlers
	x            Exchange
	parts        []*epochLookup
	bytesRead    int64
	lookupBudget lookupBudget
	resp         *kmsg.OffsetForLeaderEpochResponse
}

func (h *Handlers) handleOffsetForLeaderEpoch(x Exchange, version int16, body []byte) {
	q, err := protocol.DecodeOffsetForLeaderEpochRequest(version, body)
	if err != nil {
		badRequest(x, err)
		return
	}
	h.awaitLastCheckpoint(x, q, 0)
}

// lastCheckpointWait limits how long a request waits, after a switch is decided, for this instance to read from the ledger where the copy
// ends.
const lastCheckpointWait = time.Second

// awaitLastCheckpoint delays an OffsetForLeaderEpoch request during a switch, until this instance has read from the ledger where each
// partition's copy ends. [Handlers.aboutToEnd] needs those ends. The delay is at most lastCheckpointWait.
func (h *Handlers) awaitLastCheckpoint(x Exchange, q *kmsg.OffsetForLeaderEpochRequest, waited time.Duration) {
	for _, t := range q.Topics {
		for _, part := range t.Partitions {
			p := h.partition(partkey.Of(t.Topic, part.Partition), [16]byte{})
			if waited < lastCheckpointWait && h.awaitsLastCheckpoint(p) {
				// A response now could be UNKNOWN_LEADER_EPOCH, and franz-go would wait seconds before its retry.
				x.After(ledgerSyncPoll, func() { h.awaitLastCheckpoint(x, q, waited+ledgerSyncPoll) })
				return
			}
		}
	}
	h.lookUpEpochs(x, q)
}

// awaitsLastCheckpoint reports whether a switch has irrevocably moved a partition's clients to this cluster, while this instance doesn't
// know yet where the copy ends. The ledger entry with that end is called the checkpoint. p may be nil.
func (h *Handlers) awaitsLastCheckpoint(p *ledger.Partition) bool {
	if !p.Prepared() || p.Record.State != epoch.StateMirroring {
		return false // No switch is about to fail the partition over, or it is no longer being mirrored.
	}
	// The switch's decision and the entry with the copy's end lie in different ledger partitions, so this instance may have read only the
	// decision. If the source is lost, the copy's end is known only after the failover (W35).
	return h.clientsOf(p).RoleOf(p).FailoverDue() && !h.switches.CopyComplete(p)
}

func (h *Handlers) lookUpEpochs(x Exchange, q *kmsg.OffsetForLeaderEpochRequest) {
	f := &epochLookups{h: h, x: x, lookupBudget: lookupBudget{h.now, maxLookupWait}}
	for i := range q.Topics {
		t := &q.Topics[i]
		if !h.view.HasTopic(t.Topic) {
			continue
		}
		for j := range t.Partitions {
			p := &t.Partitions[j]
			l := &epochLookup{key: partkey.Of(t.Topic, p.Partition), current: p.CurrentLeaderEpoch, requested: p.LeaderEpoch}
			l.log = h.partition(l.key, [16]byte{})
			p.CurrentLeaderEpoch = -1
			p.LeaderEpoch = 0
			if l.log != nil {
				p.CurrentLeaderEpoch = fencingEpoch(l.log, l.current)
				// The broker returns (-1, -1) if the requested epoch is above the current one. For an epoch written since the failover, the
				// broker also returns the end offset that the proxy needs.
				p.LeaderEpoch = max(l.requested-l.log.Log.Bump, 0)
				l.native = isNativeEpoch(l.log.Log, l.requested)
				if l.native {
					p.LeaderEpoch = l.requested - l.log.Log.Open().Bump
				} else if s := nativeSpan(l.log.Log); s != nil && s.PStart > 0 && l.requested < l.log.Log.Chain.Newest() {
					p.LeaderEpoch = s.PEpoch
					l.checkedSpan = s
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
	sendRequest(x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
		f.resp = r
		f.matchResults()
		f.prepare(func() { runSteps(len(f.parts), func(i int, next func()) { f.resolve(f.parts[i], next) }, f.reply) })
	})
}

// validationPeriod is how long consumers may take to validate their positions after a partition's failover.
const validationPeriod = time.Minute

// justEnded reports whether a client requests the leader epoch that a recent failover has ended. The result then comes from the ledger
// alone, which saves two requests for each partition. The log start can safely be ignored (F12). It would raise the epoch's end only if
// records from after the failover were already deleted, and none of those records has the requested epoch.
func (h *Handlers) justEnded(l *epochLookup) bool {
	found, end := l.log.Log.EndOffsetFor(l.requested, epoch.MaxVirtualOffset)
	native := nativeSpan(l.log.Log)
	left := l.log.Record.Left

	// native is the range that clients have written since the failover, or nil without a failover. The requested epoch must end exactly
	// where that range begins. left is the failover's result, which includes its time.
	endedByFailover := native != nil && found == l.requested && end == native.VStart
	return endedByFailover && left != nil && h.now().Sub(left.At) < validationPeriod
}

// aboutToEnd reports whether a client requests a leader epoch that the failover of a planned switch is about to end. The client then gets
// the result that it would get after the failover. Otherwise an epoch without records would be unknown until the failover, and franz-go
// waits seconds before a retry.
func (h *Handlers) aboutToEnd(l *epochLookup) bool {
	log := l.log.Log
	if h.switches == nil {
		// The handlers were created without support for switches.
		return false
	}
	// The failover will end the newest mirrored epoch, and all later epochs below the epoch that Metadata shows now. Once the switch is
	// decided and the copy's end is known (CopyComplete), the response can't change any more.
	endedByFailover := l.requested >= max(log.Chain.Newest(), 0) && l.requested < log.Shown(log.Open().PEpoch)
	return endedByFailover && h.switches.CopyComplete(l.log)
}

// prepare sends, for all partitions together, the requests that each look-up would otherwise send by itself (lookup_bounds.go).
func (f *epochLookups) prepare(done func()) {
	var checks []*nativeCheck
	var readers []*logReader
	for _, l := range f.parts {
		if l.log == nil || l.raw == nil || l.raw.ErrorCode != 0 {
			continue
		}
		l.check = nativeCheck{key: l.key, log: l.log}
		l.reader = &logReader{h: f.h, x: f.x, key: l.key, bytesRead: &f.bytesRead}
		if l.checkedSpan != nil && l.raw.EndOffset >= l.checkedSpan.PStart {
			f.x.State().cursor(l.key, l.log).nativeCheckedAt = f.h.now()
		} else {
			checks = append(checks, &l.check)
		}
		// If the broker's log doesn't end where the ledger says, the copy's end in the ledger is not final after all.
		l.ending = l.ending && l.raw.EndOffset == checkpointedEnd(l.log)
		if !l.native && !l.ended && !l.ending {
			readers = append(readers, l.reader)
		}
	}
	f.h.checkNative(f.x, true, checks, func() { prefetchBounds(readers, done) })
}

// checkpointedEnd returns the end of a mirrored log in the broker's offsets, according to the ledger.
func checkpointedEnd(p *ledger.Partition) int64 {
	end := p.Log.Open().PStart
	if cp := checkpointOf(p); cp != nil {
		end = max(end, cp.P)
	}
	return end
}

// matchResults assigns the broker's results to the look-ups. A partition that the client listed twice has two results, in the order of the
// request.
func (f *epochLookups) matchResults() {
	byKey := make(map[partkey.Key][]*epochLookup, len(f.parts))
	for _, l := range f.parts {
		byKey[l.key] = append(byKey[l.key], l)
	}
	for i := range f.resp.Topics {
		t := &f.resp.Topics[i]
		for j := range t.Partitions {
			k := partkey.Of(t.Topic, t.Partitions[j].Partition)
			if ls := byKey[k]; len(ls) > 0 {
				ls[0].raw = &t.Partitions[j]
				byKey[k] = ls[1:]
			}
		}
	}
}

// reply overwrites the broker's results with those of the look-ups, and sends the response to the client.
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

// resolve determines the result for one partition.
func (f *epochLookups) resolve(l *epochLookup, next func()) {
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
		l.code = f.h.unavailableError(l.key)
		next()
		return
	}
	if fencedSince(l.log, now, l.current) {
		// A truncation or a failover has outdated the client's current leader epoch, so the client must refresh its metadata first.
		l.code = kerr.FencedLeaderEpoch.Code
		next()
		return
	}
	if l.ending {
		l.epoch = l.log.Log.Chain.Newest()
		l.end = l.log.Position()
		if l.epoch < 0 {
			l.epoch = l.requested
		}
		next()
		return
	}

	above := raw.EndOffset < 0 // above is set if the requested epoch, translated for the broker, is above the broker's current epoch.
	if spanVersionOf(now) != spanVersionOf(l.log) {
		// The partition has failed over or failed back since the request was sent to the broker.
		l.code = retryLater
		next()
		return
	}
	l.log = now
	f.lookupBudget.run(&l.code, func(next func()) { f.resolveUnchanged(l, above, next) }, next)
}

// resolveUnchanged determines the result for a partition whose offset mapping in the ledger has not changed since the request was sent to
// the broker.
func (f *epochLookups) resolveUnchanged(l *epochLookup, above bool, next func()) {
	r := l.reader
	now := l.log
	raw := l.raw
	r.dropStaleBounds(now)
	// After any successful result, the client treats its position as valid under the current leader epoch. So if the broker has lost
	// records from before the failover, even requests for older epochs get an error until Lockstep has repaired the log.
	r.recheckNative(&l.check, now, func(code int16) {
		switch {
		case code != 0:
			l.code = code
			next()
		case !above && l.ended:
			l.epoch, l.end = now.Log.EndOffsetFor(l.requested, epoch.MaxVirtualOffset)
			next()
		case above || !l.native:
			f.fromEpochHistory(l, r, above, next)
		default:
			s := nativeSpan(now.Log)
			l.epoch, l.end = translateEpochEnd(now.Log, s, responseEpoch(f.resp.Version, raw, l.requested-s.Bump), raw.EndOffset)
			next()
		}
	})
}

// fromEpochHistory takes the result from the ledger's leader epoch history. If above is set, the requested epoch is above the broker's
// current epoch.
func (f *epochLookups) fromEpochHistory(l *epochLookup, r *logReader, above bool, next func()) {
	f.lookUp(l, r, func() {
		switch {
		case l.code != 0 || l.end >= 0 || l.requested < 0:
			next()
		case !above:
			// The epoch is possible, but is not in the ledger's history. This instance's copy of the ledger may lag, or the epoch is just
			// beginning, so the client must retry (H12).
			l.code = kerr.UnknownLeaderEpoch.Code
			next()
		default:
			f.recheck(l, r, next)
		}
	})
}

// lookUp reads the log's start and end, and then finds the requested epoch's end in the ledger's leader epoch history.
func (f *epochLookups) lookUp(l *epochLookup, r *logReader, done func()) {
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
			r.findEnds(l.log, r.end, func(e logEnds, code int16) {
				l.code = code
				if code == 0 && !f.refreshState(l) {
					l.code = retryLater
				} else if code == 0 {
					// If the destination has lost the end of its log, the mirror copies those records again, so clients must not truncate.
					// The newest epoch therefore ends at the highest end offset that clients have ever seen. If that offset is unknown, the
					// result is the largest possible offset.
					l.epoch, l.end = l.log.Log.EndOffsetFrom(l.requested, start, max(e.position, min(e.shown, epoch.MaxVirtualOffset)))
				}
				done()
			})
		})
	})
}

// refreshState replaces l.log with the partition's newest ledger state. It returns false if the offset mapping has changed. The refresh is
// needed because records of a newer epoch may have arrived while the log's end was being read. The old epoch history would count those
// records as part of the previous epoch.
func (f *epochLookups) refreshState(l *epochLookup) (ok bool) {
	now := f.h.partition(l.key, [16]byte{})
	if now == nil || spanVersionOf(now) != spanVersionOf(l.log) {
		return false
	}
	l.log = now
	return true
}

// recheck reads the ledger to its end, and then repeats the look-up. The result (-1, -1) needs this care, because it makes clients reset
// their position, and makes another cluster's mirror drop its whole log (H12).
func (f *epochLookups) recheck(l *epochLookup, r *logReader, done func()) {
	f.h.syncLedger(f.x, func(ok bool) {
		l.log = f.h.partition(l.key, [16]byte{})
		if !ok || l.log == nil {
			l.code = retryLater
			done()
			return
		}
		r.hasBounds = false
		f.lookUp(l, r, done)
	})
}
