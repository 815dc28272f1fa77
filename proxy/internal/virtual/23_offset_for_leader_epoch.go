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

	// checkedSpan is the part of the log that clients have written since the failover, or nil. It is set if the forwarded request also
	// shows whether the broker still has all records before that part. A separate check for lost records is then not needed. The saved
	// round trip matters, because librdkafka sends a request for each partition after a switch.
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

// lastCheckpointWait limits how long an OffsetForLeaderEpoch request is delayed during a switch. The request waits until this instance
// knows the offset at which the copy ends.
const lastCheckpointWait = time.Second

// awaitLastCheckpoint delays an OffsetForLeaderEpoch request during a switch, until this instance knows the offset at which each
// partition's copy ends. The last mirrored epoch will end at that offset, so the response needs it. The delay is at most
// lastCheckpointWait.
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

// awaitsLastCheckpoint reports whether this instance has yet to read a partition's last checkpoint. A checkpoint is a ledger entry with the
// mirror's progress, and the last one says where the copy ends. The result is true only after a switch has decided to move the clients to
// this cluster. p may be nil.
func (h *Handlers) awaitsLastCheckpoint(p *ledger.Partition) bool {
	if !p.Prepared() || p.Record.State != epoch.StateMirroring {
		return false // No switch is about to fail the partition over, or it is no longer being mirrored.
	}
	// The result is true if a switch has decided to move the clients, but the copy's end is not known yet. That has two causes. This
	// instance may have read only the decision, because the end is stored in another ledger partition. Or the source is lost, so that only
	// the failover determines the end (W35).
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
				// The requested epoch is translated for the broker by subtracting Bump, the number that the proxy adds to leader epochs. If
				// the translated epoch is above the broker's current one, the broker returns (-1, -1). If the epoch began with or after the
				// failover, the proxy also uses the broker's end offset.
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

// justEnded reports whether an OffsetForLeaderEpoch request is about the leader epoch that a recent failover has ended. The response then
// comes from the ledger alone, which saves two requests to the broker for each partition.
//
// Normally the proxy also reads the log start, because an epoch's end is never reported below it (F12). Here that can be skipped. The log
// start could exceed the epoch's end only by deleting records from after the failover, and those have later epochs.
func (h *Handlers) justEnded(l *epochLookup) bool {
	found, end := l.log.Log.EndOffsetFor(l.requested, epoch.MaxVirtualOffset)
	native := nativeSpan(l.log.Log)
	left := l.log.Record.Left

	// The failover has ended the requested epoch if that epoch ends exactly where clients' writes begin (native.VStart). left.At is the
	// time of the failover.
	endedByFailover := native != nil && found == l.requested && end == native.VStart
	return endedByFailover && left != nil && h.now().Sub(left.At) < validationPeriod
}

// aboutToEnd reports whether an OffsetForLeaderEpoch request is about an epoch that a planned switch's failover is about to end. The client
// then gets the same result as it would after the failover. Without this, the client would get UNKNOWN_LEADER_EPOCH if the epoch has no
// records, and franz-go waits seconds before a retry.
func (h *Handlers) aboutToEnd(l *epochLookup) bool {
	log := l.log.Log
	if h.switches == nil {
		// The handlers were created without support for switches.
		return false
	}
	// The failover will end the newest mirrored epoch. Metadata may show a much higher epoch, and the failover ends all epochs in between
	// too. Once the switch is decided and the copy's end is known (CopyComplete), the response can't change any more.
	endedByFailover := l.requested >= max(log.Chain.Newest(), 0) && l.requested < log.Shown(log.Open().PEpoch)
	return endedByFailover && h.switches.CopyComplete(l.log)
}

// prepare gets what is needed from the broker to find the epochs' ends: the logs' starts and ends, and the checks for lost records. It does
// so for all partitions at once, to save round trips.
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
		// l.ending assumes that the coming failover will end the epoch at the copy's end in the ledger. That is certain only if the
		// broker's log ends there too.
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

	above := raw.EndOffset < 0 // The broker returns -1 if the requested epoch is higher than its current epoch.
	if spanVersionOf(now) != spanVersionOf(l.log) {
		// The partition has failed over or failed back since the request was sent to the broker.
		l.code = retryLater
		next()
		return
	}
	l.log = now
	f.lookupBudget.run(&l.code, func(next func()) { f.resolveUnchanged(l, above, next) }, next)
}

// resolveUnchanged determines one partition's OffsetForLeaderEpoch result. The caller has checked that the mapping between the clients'
// offsets and the broker's stayed the same while the broker was responding.
func (f *epochLookups) resolveUnchanged(l *epochLookup, above bool, next func()) {
	r := l.reader
	now := l.log
	raw := l.raw
	r.dropStaleBounds(now)
	// After any successful result, the client treats its position as valid. So check for lost records, regardless of the requested epoch.
	// If the broker has lost records from before the failover, the client gets an error until Lockstep has repaired the log.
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

// fromEpochHistory looks up the requested epoch's end in the ledger's leader epoch history. If the history lacks the epoch, the client
// normally gets a retriable error. The parameter above says that the epoch is also higher than the broker's current one. In that case,
// fromEpochHistory reads the ledger again, and reports the epoch as undefined if it is still missing.
func (f *epochLookups) fromEpochHistory(l *epochLookup, r *logReader, above bool, next func()) {
	f.lookUp(l, r, func() {
		switch {
		case l.code != 0 || l.end >= 0 || l.requested < 0:
			next()
		case !above:
			// The broker has reached the requested epoch, but the ledger's history doesn't have it. This instance's copy of the ledger may
			// lag, or the epoch may not be stored yet. So the client must retry (H12).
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

// refreshState replaces l.log with the partition's newest ledger state. It returns false if the mapping between the clients' offsets and
// the broker's has changed.
//
// The caller has just read the log's end from the broker, and records of a new leader epoch may have arrived meanwhile. The old ledger
// state lacks that epoch, and would count those records as part of the previous one.
func (f *epochLookups) refreshState(l *epochLookup) (ok bool) {
	now := f.h.partition(l.key, [16]byte{})
	if now == nil || spanVersionOf(now) != spanVersionOf(l.log) {
		return false
	}
	l.log = now
	return true
}

// recheck reads the ledger to its end, and then looks for the requested leader epoch again. An epoch must not be reported as undefined just
// because this instance lags. That result makes clients reset their position, and makes another cluster's mirror drop its whole log (H12).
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
