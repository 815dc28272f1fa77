package virtual

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// listOffsets holds the state of one client's ListOffsets request that includes a mirror topic. Its methods get the offsets from the
// broker, and translate those of mirror partitions to the offsets that clients see.
//
// Ordinary topics and STOPPED partitions are requested with the client's isolation level. Other partitions are requested with
// read_uncommitted, because the broker's last stable offset means nothing for mirrored records (M8).
type listOffsets struct {
	h            *Handlers
	x            Exchange
	q            *kmsg.ListOffsetsRequest
	resp         *kmsg.ListOffsetsResponse
	raw          map[partkey.Key]kmsg.ListOffsetsResponseTopicPartition // the broker's results for the mirror partitions
	lookups      []*offsetLookup
	bytesRead    int64
	lookupBudget lookupBudget
}

// offsetLookup holds the state of one mirror partition in a ListOffsets request: the requested timestamp, the broker's result, and the
// translated result for the client.
type offsetLookup struct {
	key       partkey.Key
	timestamp int64
	current   int32
	// isolation is the client's isolation level if the partition has failed over. Otherwise it is read_uncommitted, because only committed
	// records are mirrored.
	isolation int8
	log       *ledger.Partition
	before    mirrorProgress // the mirror's progress when the request arrived
	raw       kmsg.ListOffsetsResponseTopicPartition
	out       kmsg.ListOffsetsResponseTopicPartition

	check      nativeCheck
	reader     *logReader
	fromLedger bool // the log start is known from the ledger alone (see untrimmedStart)
}

func (h *Handlers) handleListOffsets(x Exchange, version int16, body []byte) {
	q, err := protocol.DecodeListOffsetsRequest(version, body)
	if err != nil {
		badRequest(x, err)
		return
	}
	f := &listOffsets{
		h:            h,
		x:            x,
		lookupBudget: lookupBudget{h.now, maxLookupWait},
		q:            q,
		resp:         kmsg.NewPtrListOffsetsResponse(),
		raw:          map[partkey.Key]kmsg.ListOffsetsResponseTopicPartition{},
	}
	f.resp.Version = version
	rest := *q
	rest.Topics = nil
	native := rest
	mirror := rest
	mirror.IsolationLevel = 0
	for _, t := range q.Topics {
		if !h.view.HasTopic(t.Topic) {
			rest.Topics = append(rest.Topics, t)
			continue
		}
		mirrored, stopped := t, t
		mirrored.Partitions = nil
		stopped.Partitions = nil
		for _, p := range t.Partitions {
			l := &offsetLookup{key: partkey.Of(t.Topic, p.Partition), timestamp: p.Timestamp, current: p.CurrentLeaderEpoch}
			l.log = h.partition(l.key, [16]byte{})
			p.CurrentLeaderEpoch = -1
			if l.log != nil {
				p.CurrentLeaderEpoch = fencingEpoch(l.log, l.current)
				l.before = mirrorProgress{l.log.Checkpoint, l.log.Tail()}
			}
			f.lookups = append(f.lookups, l)
			if l.log != nil && nativeSpan(l.log.Log) != nil {
				l.isolation = q.IsolationLevel
				stopped.Partitions = append(stopped.Partitions, p)
			} else {
				mirrored.Partitions = append(mirrored.Partitions, p)
			}
		}
		if len(mirrored.Partitions) > 0 {
			mirror.Topics = append(mirror.Topics, mirrored)
		}
		if len(stopped.Partitions) > 0 {
			native.Topics = append(native.Topics, stopped)
		}
	}
	if len(f.lookups) == 0 {
		x.Forward()
		return
	}
	if len(rest.Topics) > 0 {
		sendRequest(x, &rest, func(r *kmsg.ListOffsetsResponse) {
			f.resp.ThrottleMillis = r.ThrottleMillis
			f.resp.Topics = append(f.resp.Topics, r.Topics...)
		})
	}
	var requests []*kmsg.ListOffsetsRequest
	for _, q := range [...]*kmsg.ListOffsetsRequest{&native, &mirror} {
		if len(q.Topics) > 0 {
			requests = append(requests, q)
		}
	}
	for i, q := range requests {
		sendRequest(x, q, func(r *kmsg.ListOffsetsResponse) {
			f.resp.ThrottleMillis = max(f.resp.ThrottleMillis, r.ThrottleMillis)
			for _, t := range r.Topics {
				for _, p := range t.Partitions {
					f.raw[partkey.Of(t.Topic, p.Partition)] = p
				}
			}
			if i == len(requests)-1 {
				f.prepare(func() {
					runSteps(len(f.lookups), func(i int, next func()) { f.translate(f.lookups[i], next) }, f.reply)
				})
			}
		})
	}
}

// prepare gets what the translation of the offsets needs from the broker: the logs' starts and ends, and the checks for lost records. It
// does so for all partitions at once, to save round trips.
func (f *listOffsets) prepare(done func()) {
	var checks []*nativeCheck
	var readers []*logReader
	for _, l := range f.lookups {
		raw, ok := f.raw[l.key]
		if !ok || raw.ErrorCode != 0 || l.log == nil {
			continue
		}
		l.check = nativeCheck{key: l.key, log: l.log}
		l.reader = &logReader{h: f.h, x: f.x, key: l.key, bytesRead: &f.bytesRead, isolation: l.isolation}
		_, untrimmed := f.untrimmedStart(l, raw.Offset)
		switch s := nativeSpan(l.log.Log); {
		case untrimmed:
			l.fromLedger = true
		case l.timestamp != protocol.TimestampLatest:
			checks = append(checks, &l.check)
			readers = append(readers, l.reader)
		case s != nil && raw.LeaderEpoch == l.log.Log.NativeEpoch() && raw.Offset >= s.PStart:
			// The leader has not changed since the failover, so it can't have lost records.
			f.x.State().cursor(l.key, l.log).nativeCheckedAt = f.h.now()
		default:
			checks = append(checks, &l.check)
		}
	}
	f.h.checkNative(f.x, true, checks, func() { prefetchBounds(readers, done) })
}

// translate checks that the partition's ledger state has not changed in a way that outdates the broker's result, and then translates the
// result.
func (f *listOffsets) translate(l *offsetLookup, next func()) {
	l.out = kmsg.NewListOffsetsResponseTopicPartition()
	l.out.Partition = l.key.Partition
	l.out.ErrorCode = kerr.UnknownServerError.Code
	raw, ok := f.raw[l.key]
	if !ok {
		raw = l.out
	}
	p := f.h.partition(l.key, [16]byte{})
	switch {
	case raw.ErrorCode != 0:
		l.fail(raw.ErrorCode)
		next()
		return
	case p == nil || l.log == nil:
		l.fail(f.h.unavailableError(l.key))
		next()
		return
	case f.q.Version == 0: // Version 0 lists the starts of log segments, and the log that clients see has no segments.
		l.fail(kerr.UnsupportedVersion.Code)
		next()
		return
	}
	if fencedSince(l.log, p, l.current) {
		// The client may have missed a truncation or a failover, and must refresh its metadata first.
		l.fail(kerr.FencedLeaderEpoch.Code)
		next()
		return
	}
	if spanVersionOf(p) != spanVersionOf(l.log) {
		// The partition has failed over or failed back since the request was sent to the broker.
		l.fail(retryLater)
		next()
		return
	}
	l.log = p
	l.raw = raw
	if v, ok := f.untrimmedStart(l, raw.Offset); ok && l.fromLedger {
		l.setResult(v, -1, nativeEpoch(p.Log, raw.Offset, v, raw.LeaderEpoch))
		next()
		return
	}
	rd := l.reader
	rd.dropStaleBounds(p)
	f.lookupBudget.run(&l.out.ErrorCode, func(next func()) {
		rd.recheckNative(&l.check, p, func(code int16) {
			if code != 0 {
				l.fail(code)
				next()
				return
			}
			f.dispatchByTimestamp(l, rd, raw, next)
		})
	}, next)
}

// fencedSince reports whether the current leader epoch in a client's request is outdated. The epoch is -1 if the client sent none. The
// other two parameters are the partition's ledger state when the request went to the broker, and its state at present.
//
// Clients see the broker's epoch plus a number (Bump), which a truncation or a failover raises.
func fencedSince(was, now *ledger.Partition, current int32) bool {
	if _, ok := physicalEpoch(now, current); !ok {
		return true // The epoch is lower than Bump, so the client has it from before Bump was raised.
	}
	// Bump has risen meanwhile, so the broker has checked the client's epoch against an outdated value.
	return now.Log.Bump != was.Log.Bump && current >= 0
}

// dispatchByTimestamp chooses the translation by the kind of timestamp that the client sent.
func (f *listOffsets) dispatchByTimestamp(l *offsetLookup, rd *logReader, raw kmsg.ListOffsetsResponseTopicPartition, next func()) {
	switch ts := l.timestamp; {
	case ts == protocol.TimestampLatest:
		f.latest(l, rd, raw.Offset, next)
	case ts == protocol.TimestampEarliest, ts == protocol.TimestampEarliestLocal && raw.Offset >= 0:
		f.earliest(l, rd, raw.Offset, next)
	case raw.Offset < 0: // the broker found no offset
		l.setResult(-1, -1, -1)
		next()
	case ts == protocol.TimestampMax && f.q.Version >= 7:
		f.maxTimestamp(l, rd, raw.Offset, raw.Timestamp, next)
	case ts == protocol.TimestampLatestTiered, ts == protocol.TimestampEarliestUpload:
		f.byPhysicalOffset(l, rd, raw.Offset, next)
	default:
		f.byTime(l, rd, raw.Offset, ts, next)
	}
}

func (l *offsetLookup) fail(code int16) {
	l.out = kmsg.NewListOffsetsResponseTopicPartition()
	l.out.Partition = l.key.Partition
	l.out.ErrorCode = code
	l.out.Timestamp = -1
	l.out.Offset = -1
	l.out.LeaderEpoch = -1
}

// setResult sets the partition's ListOffsets result. The epoch must be one in the ledger's leader epoch history, because the client may
// look it up with OffsetForLeaderEpoch. The epoch in Metadata responses won't do, because that history may not contain it (M13).
func (l *offsetLookup) setResult(v, timestamp int64, epoch int32) {
	l.fail(0)
	l.out.Offset = v
	l.out.Timestamp = timestamp
	l.out.LeaderEpoch = epoch
}

// earliest sets the result to the log start as clients see it, or to the local log start for timestamp -4. The broker's first record may be
// hidden (M7).
func (f *listOffsets) earliest(l *offsetLookup, r *logReader, physical int64, next func()) {
	l.withBounds(r, next, func() {
		r.start = physical
		r.virtualStart(l.log, func(v int64, code int16) {
			s := nativeSpan(l.log.Log)
			switch {
			case code != 0:
				l.fail(code)
			case s != nil && physical < s.PStart && v >= s.VStart:
				f.startInNative(l, r, s, v, next)
				return
			default:
				l.setResult(v, -1, nativeEpoch(l.log.Log, physical, v, l.raw.LeaderEpoch))
			}
			next()
		})
	})
}

// untrimmedStart returns the log start that clients see, if the broker has deleted no visible batch yet. The ledger then has the start and
// its leader epoch, so the log need not be read. That matters because some clients send a separate request for each partition's start.
//
// The parameter physical is the broker's log start. ok is false if the log must be read after all, or if the client didn't request the log
// start.
func (f *listOffsets) untrimmedStart(l *offsetLookup, physical int64) (v int64, ok bool) {
	if l.timestamp != protocol.TimestampEarliest {
		return 0, false
	}

	first := l.log.Log.Spans[0]
	s := nativeSpan(l.log.Log)
	v, known := f.h.startKnown(l.key, l.log, physical)
	if !known || physical > first.PStart {
		// The log must be read to find the start, for example because the broker has deleted the first visible batches.
		return v, false
	}
	// s is nil unless the partition has failed over. Clients have written the records from s.VStart on, and the epochs of those records
	// must come from the broker.
	return v, s == nil || v < s.VStart
}

// startInNative sets the ListOffsets result for the log start v, if the first visible record was written after the failover. The broker's
// log begins earlier, with a hidden batch, and the broker has returned that batch's leader epoch. So startInNative reads the right epoch
// from the batch at v.
func (f *listOffsets) startInNative(l *offsetLookup, r *logReader, s *epoch.Span, v int64, next func()) {
	p, pe := s.PStart+v-s.VStart, s.PEpoch
	r.scan(l.log.Log, p, r.end, probeBytes, func(_ protocol.Batch, e epoch.Batch) bool {
		pe = e.PEpoch
		return false
	}, func(end scanEnd) {
		if end.code != 0 {
			l.fail(end.code)
		} else {
			l.setResult(v, -1, nativeEpoch(l.log.Log, p, v, pe))
		}
		next()
	})
}

// byPhysicalOffset sets the result to the client-visible offset of the first visible record at or after the broker's offset p.
func (f *listOffsets) byPhysicalOffset(l *offsetLookup, r *logReader, p int64, next func()) {
	l.withBounds(r, next, func() {
		r.firstVisible(l.log, p, r.end, func(h visibleBatch, ok bool, code int16) {
			switch {
			case code != 0:
				l.fail(code)
				next()
			case !ok:
				f.latest(l, r, r.end, next)
			default:
				f.recordAt(l, h, next, func(delta int64, _ int64) bool { return h.at.P+delta >= p })
			}
		})
	})
}

// byTime finds the first visible record with a timestamp at or above ts. The search begins at p, the broker's result, because no earlier
// record has such a timestamp.
func (f *listOffsets) byTime(l *offsetLookup, r *logReader, p, ts int64, next func()) {
	f.atTime(l, r, p, ts, false, next)
}

// atTime is one step of byTime's search, from the broker's offset p. indexed is set if p came from the partition's time index.
func (f *listOffsets) atTime(l *offsetLookup, r *logReader, p, ts int64, indexed bool, next func()) {
	l.withBounds(r, next, func() {
		r.firstVisible(l.log, p, r.end, func(h visibleBatch, ok bool, code int16) {
			switch {
			case code != 0:
				l.fail(code)
				next()
			case !ok:
				l.setResult(-1, -1, -1)
				next()
			case h.head.Control:
				f.atTime(l, r, h.at.PEnd, ts, indexed, next)
			case h.batch.MaxTimestamp() >= ts:
				// The batch header's maximum timestamp may be wrong. If no record matches, the search continues with the next batch.
				found := func() {
					if l.out.ErrorCode == 0 && l.out.Offset < 0 {
						f.atTime(l, r, h.at.PEnd, ts, indexed, next)
						return
					}
					next()
				}
				r.reachable(l.log, h, func(ok bool, code int16) {
					switch {
					case code != 0:
						l.fail(code)
						next()
					case !ok:
						// A batch is missing before this one. The proxy stops consumers at such a gap, so they can't read this batch (H2).
						l.setResult(-1, -1, -1)
						next()
					default:
						f.recordAt(l, h, found, func(delta, t int64) bool { return t >= ts && h.at.P+delta >= p })
					}
				})
			case indexed:
				f.atTime(l, r, h.at.PEnd, ts, true, next)
			default:
				// The broker's ListOffsets result was a hidden record, and the next visible batch is older than ts. So the search must go
				// on through the log. It uses the proxy's cached time index, so that later requests need not scan the same batches again
				// (M8).
				f.extendTimeIndex(l, r, p, func(x *timeIndex, code int16) {
					if code != 0 {
						l.fail(code)
						next()
						return
					}
					at, ok := x.first(ts)
					if !ok {
						l.setResult(-1, -1, -1)
						next()
						return
					}
					f.atTime(l, r, max(at, p), ts, true, next)
				})
			}
		})
	})
}

// maxTimestamp sets the result to the visible record with the largest timestamp. It uses the record that the broker has found if that
// record is visible.
func (f *listOffsets) maxTimestamp(l *offsetLookup, r *logReader, p, ts int64, next func()) {
	l.withBounds(r, next, func() {
		r.firstVisible(l.log, p, min(p+1, r.end), func(h visibleBatch, ok bool, code int16) {
			switch {
			case code != 0:
				l.fail(code)
				next()
			case ok && !h.head.Control && h.batch.NumRecords() > 0:
				// The broker's offset may be inexact: for a compressed batch, an older broker may return the batch's last offset. So the
				// whole batch is searched for the timestamp.
				f.recordAt(l, h, next, func(delta, t int64) bool { return t >= ts && h.at.P+delta >= r.start })
			default:
				f.extendTimeIndex(l, r, r.start, func(x *timeIndex, code int16) {
					if code != 0 {
						l.fail(code)
						next()
						return
					}
					ts, at, ok := x.max()
					if !ok {
						l.setResult(-1, -1, -1)
						next()
						return
					}
					f.atTime(l, r, at, ts, true, next)
				})
			}
		})
	})
}

// extendTimeIndex extends the partition's time index up to the high watermark. The index begins at or before the broker's offset from.
func (f *listOffsets) extendTimeIndex(l *offsetLookup, r *logReader, from int64, done func(x *timeIndex, code int16)) {
	x := r.index(l.log).timeIndex(max(from, r.start), r.start)
	start := x.end()
	if start >= r.end {
		done(x, 0)
		return
	}
	r.scan(l.log.Log, start, r.end, maxScanBytes, func(b protocol.Batch, e epochBatch) bool {
		_, live, ahead := classifyBatch(l.log.Log, e)
		if live && !e.Control && b.NumRecords() > 0 {
			x.add(e.P, e.PEnd(), b.MaxTimestamp())
		}
		return !ahead
	}, func(end scanEnd) { done(x, end.code) })
}

// recordAt searches the batch h for the first record that the function want accepts. It stores that record's offset as the ListOffsets
// result, or -1 if there is none. want runs on a worker goroutine. It gets each record's timestamp, and its offset delta in the broker's
// log.
func (f *listOffsets) recordAt(l *offsetLookup, h visibleBatch, next func(), want func(delta, timestamp int64) bool) {
	b := protocol.Batch(bytes.Clone(h.batch))
	least := l.log.Log.Start // the log start may lie inside the batch
	v, ts := int64(-1), int64(-1)
	var err error
	f.h.work.offload(f.x, func() {
		v, ts, err = findRecord(b, h, least, want)
	}, func() {
		switch {
		case err != nil:
			f.x.Log().Error("a batch can't be read", "topic", l.key.Topic, "partition", l.key.Partition, "offset", h.at.V, "err", err)
			l.fail(kerr.CorruptMessage.Code)
		case v < 0:
			l.setResult(-1, -1, -1)
		default:
			l.setResult(v, ts, h.at.Epoch)
		}
		next()
	})
}

// reply groups the results by topic and sends them to the client.
func (f *listOffsets) reply() {
	at := map[string]int{}
	for _, l := range f.lookups {
		i, ok := at[l.key.Topic]
		if !ok {
			i = len(f.resp.Topics)
			at[l.key.Topic] = i
			t := kmsg.NewListOffsetsResponseTopic()
			t.Topic = l.key.Topic
			f.resp.Topics = append(f.resp.Topics, t)
		}
		f.resp.Topics[i].Partitions = append(f.resp.Topics[i].Partitions, l.out)
	}
	f.resp.ThrottleMillis = max(f.resp.ThrottleMillis, f.x.State().waitBudget.throttle)
	replyKmsg(f.x, f.resp)
}

// withBounds makes sure that r has the log's start and end. On success, it calls the last callback. On failure, it sets the partition's
// error and calls the callback next, which goes on to the next partition.
func (l *offsetLookup) withBounds(r *logReader, next, then func()) {
	r.bounds(func(code int16) {
		if code != 0 {
			l.fail(code)
			then = next
		}
		then()
	})
}
