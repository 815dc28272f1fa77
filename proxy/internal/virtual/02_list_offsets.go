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

// listOffsets is one ListOffsets request that names a mirror topic. It asks the broker for physical offsets and
// translates those of mirror partitions. Ordinary topics and STOPPED partitions keep the client's isolation level. The
// others use read_uncommitted, because the last stable offset means nothing in a mirrored span (M8).
type listOffsets struct {
	h       *Handlers
	x       Exchange
	q       *kmsg.ListOffsetsRequest
	resp    *kmsg.ListOffsetsResponse
	raw     map[partkey.Key]kmsg.ListOffsetsResponseTopicPartition // of mirror partitions
	lookups []*offsetLookup
	spent   int64
	time    lookupTime
}

// offsetLookup is one mirror partition of a ListOffsets request.
type offsetLookup struct {
	key       partkey.Key
	timestamp int64
	current   int32
	isolation int8 // that of the client for a STOPPED partition, else read_uncommitted
	log       *ledger.Partition
	before    progress // when the request came
	raw       kmsg.ListOffsetsResponseTopicPartition
	out       kmsg.ListOffsetsResponseTopicPartition

	check      nativeCheck
	reader     *reader
	fromLedger bool // see untrimmedStart
}

func (h *Handlers) handleListOffsets(x Exchange, version int16, body []byte) {
	q, err := protocol.DecodeListOffsetsRequest(version, body)
	if err != nil {
		badRequest(x, err)
		return
	}
	f := &listOffsets{
		h:    h,
		x:    x,
		time: lookupTime{h.now, lookupPatience},
		q:    q,
		resp: kmsg.NewPtrListOffsetsResponse(),
		raw:  map[partkey.Key]kmsg.ListOffsetsResponseTopicPartition{},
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
				p.CurrentLeaderEpoch = fencedBy(l.log, l.current)
				l.before = progress{l.log.Checkpoint, l.log.Tail()}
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
		ask(x, &rest, func(r *kmsg.ListOffsetsResponse) {
			f.resp.ThrottleMillis = r.ThrottleMillis
			f.resp.Topics = append(f.resp.Topics, r.Topics...)
		})
	}
	var questions []*kmsg.ListOffsetsRequest
	for _, q := range [...]*kmsg.ListOffsetsRequest{&native, &mirror} {
		if len(q.Topics) > 0 {
			questions = append(questions, q)
		}
	}
	for i, q := range questions {
		ask(x, q, func(r *kmsg.ListOffsetsResponse) {
			f.resp.ThrottleMillis = max(f.resp.ThrottleMillis, r.ThrottleMillis)
			for _, t := range r.Topics {
				for _, p := range t.Partitions {
					f.raw[partkey.Of(t.Topic, p.Partition)] = p
				}
			}
			if i == len(questions)-1 {
				f.prepare(func() { inTurn(len(f.lookups), func(i int, next func()) { f.translate(f.lookups[i], next) }, f.reply) })
			}
		})
	}
}

// prepare asks the questions that the partitions have in common (lookup_bounds.go).
func (f *listOffsets) prepare(done func()) {
	var checks []*nativeCheck
	var readers []*reader
	for _, l := range f.lookups {
		raw, ok := f.raw[l.key]
		if !ok || raw.ErrorCode != 0 || l.log == nil {
			continue
		}
		l.check = nativeCheck{key: l.key, log: l.log}
		l.reader = &reader{h: f.h, x: f.x, key: l.key, spent: &f.spent, isolation: l.isolation}
		_, untrimmed := f.untrimmedStart(l, raw.Offset)
		switch s := nativeSpan(l.log.Log); {
		case untrimmed:
			l.fromLedger = true
		case l.timestamp != protocol.TimestampLatest:
			checks = append(checks, &l.check)
			readers = append(readers, l.reader)
		case s != nil && raw.LeaderEpoch == l.log.Log.NativeEpoch() && raw.Offset >= s.PStart: // the leader that opened the span still leads
			f.x.State().cursor(l.key, l.log).sound = f.h.now()
		default:
			checks = append(checks, &l.check)
		}
	}
	f.h.sound(f.x, true, checks, func() { survey(readers, done) })
}

// translate checks that the broker's answer still fits the ledger, and then translates it.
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
		l.fail(f.h.unserved(l.key))
		next()
		return
	case f.q.Version == 0: // version 0 lists segment starts, and a virtual log has none
		l.fail(kerr.UnsupportedVersion.Code)
		next()
		return
	}
	if fencedSince(l.log, p, l.current) {
		// The client may have missed a cut or a failover, and must refresh its metadata first.
		l.fail(kerr.FencedLeaderEpoch.Code)
		next()
		return
	}
	if spansOf(p) != spansOf(l.log) {
		// The partition was stopped, or started again, meanwhile.
		l.fail(retryLater)
		next()
		return
	}
	l.log = p
	l.raw = raw
	if v, ok := f.untrimmedStart(l, raw.Offset); ok && l.fromLedger {
		l.answer(v, -1, nativeEpoch(p.Log, raw.Offset, v, raw.LeaderEpoch))
		next()
		return
	}
	rd := l.reader
	rd.stillSurveyed(p)
	f.time.run(&l.out.ErrorCode, func(next func()) {
		rd.stillSound(&l.check, p, func(code int16) {
			if code != 0 {
				l.fail(code)
				next()
				return
			}
			f.turn(l, rd, raw, next)
		})
	}, next)
}

// fencedSince reports whether a client's current leader epoch, which is -1 if it sends none, is outdated. was is the partition's ledger
// entry from when the broker was asked, and now is the present one. Clients see the broker's epoch plus Bump, which a cut or a failover
// raises.
func fencedSince(was, now *ledger.Partition, current int32) bool {
	if _, ok := physicalEpoch(now, current); !ok {
		return true // The epoch is lower than Bump, so the client has it from before Bump was raised.
	}
	// Bump has risen meanwhile, so the broker has checked the client's epoch against an outdated value.
	return now.Log.Bump != was.Log.Bump && current >= 0
}

// turn chooses the translation by the kind of timestamp that the client sent.
func (f *listOffsets) turn(l *offsetLookup, rd *reader, raw kmsg.ListOffsetsResponseTopicPartition, next func()) {
	switch ts := l.timestamp; {
	case ts == protocol.TimestampLatest:
		f.latest(l, rd, raw.Offset, next)
	case ts == protocol.TimestampEarliest, ts == protocol.TimestampEarliestLocal && raw.Offset >= 0:
		f.earliest(l, rd, raw.Offset, next)
	case raw.Offset < 0: // the broker found no offset
		l.answer(-1, -1, -1)
		next()
	case ts == protocol.TimestampMax && f.q.Version >= 7:
		f.maxTimestamp(l, rd, raw.Offset, raw.Timestamp, next)
	case ts == protocol.TimestampLatestTiered, ts == protocol.TimestampEarliestUpload:
		f.mapped(l, rd, raw.Offset, next)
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

// answer sets the result. The epoch must come from the chain, because OffsetForLeaderEpoch may not know the one that
// Metadata shows (M13).
func (l *offsetLookup) answer(v, timestamp int64, epoch int32) {
	l.fail(0)
	l.out.Offset = v
	l.out.Timestamp = timestamp
	l.out.LeaderEpoch = epoch
}

// earliest answers with the virtual offset of the log start, or of the local log start for timestamp -4. The first
// physical record may be dead (M7).
func (f *listOffsets) earliest(l *offsetLookup, r *reader, physical int64, next func()) {
	l.bounded(r, next, func() {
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
				l.answer(v, -1, nativeEpoch(l.log.Log, physical, v, l.raw.LeaderEpoch))
			}
			next()
		})
	})
}

// untrimmedStart returns the log's start v as clients see it, if that is asked for, and the ledger alone tells it and its epoch.
// physical is the broker's log start. This saves reading the log, which matters because some clients ask for each partition's start in
// a request of its own.
func (f *listOffsets) untrimmedStart(l *offsetLookup, physical int64) (v int64, ok bool) {
	if l.timestamp != protocol.TimestampEarliest {
		return 0, false
	}

	first := l.log.Log.Spans[0]
	s := nativeSpan(l.log.Log)
	v, known := f.h.startKnown(l.key, l.log, physical)
	if !known || physical > first.PStart {
		return v, false // Only a read can tell the start, or the broker has deleted batches from the log's first stretch (span) on.
	}
	// s is nil unless the partition has failed over. Clients have written the records from s.VStart on, and only the broker knows their
	// epochs.
	return v, s == nil || v < s.VStart
}

// startInNative answers when the first live offset v lies in the open native span. The broker's epoch belongs to a dead
// batch before the span, so the epoch is read from the batch at v.
func (f *listOffsets) startInNative(l *offsetLookup, r *reader, s *epoch.Span, v int64, next func()) {
	p, pe := s.PStart+v-s.VStart, s.PEpoch
	r.scan(l.log.Log, p, r.end, probeBytes, func(_ protocol.Batch, e epoch.Batch) bool {
		pe = e.PEpoch
		return false
	}, func(end scanEnd) {
		if end.code != 0 {
			l.fail(end.code)
		} else {
			l.answer(v, -1, nativeEpoch(l.log.Log, p, v, pe))
		}
		next()
	})
}

// mapped turns a physical offset into the virtual one of the record there, or
// of the next one shown.
func (f *listOffsets) mapped(l *offsetLookup, r *reader, p int64, next func()) {
	l.bounded(r, next, func() {
		r.firstLive(l.log, p, r.end, func(h hit, ok bool, code int16) {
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

// byTime finds the first live record with a timestamp at or above ts. No record before the broker's answer p has one,
// so the search begins at p.
func (f *listOffsets) byTime(l *offsetLookup, r *reader, p, ts int64, next func()) {
	f.atTime(l, r, p, ts, false, next)
}

// atTime is one step of byTime. If indexed is set, p came from the time index.
func (f *listOffsets) atTime(l *offsetLookup, r *reader, p, ts int64, indexed bool, next func()) {
	l.bounded(r, next, func() {
		r.firstLive(l.log, p, r.end, func(h hit, ok bool, code int16) {
			switch {
			case code != 0:
				l.fail(code)
				next()
			case !ok:
				l.answer(-1, -1, -1)
				next()
			case h.head.Control:
				f.atTime(l, r, h.at.PEnd, ts, indexed, next)
			case h.batch.MaxTimestamp() >= ts:
				// The header's maximum may be wrong. The search then continues with the next batch.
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
					case !ok: // the batch landed after its predecessor was lost, so readers never reach it (H2)
						l.answer(-1, -1, -1)
						next()
					default:
						f.recordAt(l, h, found, func(delta, t int64) bool { return t >= ts && h.at.P+delta >= p })
					}
				})
			case indexed:
				f.atTime(l, r, h.at.PEnd, ts, true, next)
			default:
				// The broker's answer is a hidden record, and the next live batch is older. Without an index, every
				// look-up would scan from here (M8).
				f.index(l, r, p, func(x *timeline, code int16) {
					if code != 0 {
						l.fail(code)
						next()
						return
					}
					at, ok := x.first(ts)
					if !ok {
						l.answer(-1, -1, -1)
						next()
						return
					}
					f.atTime(l, r, max(at, p), ts, true, next)
				})
			}
		})
	})
}

// maxTimestamp answers with the live record that has the largest timestamp. It uses the broker's answer if that record
// is live.
func (f *listOffsets) maxTimestamp(l *offsetLookup, r *reader, p, ts int64, next func()) {
	l.bounded(r, next, func() {
		r.firstLive(l.log, p, min(p+1, r.end), func(h hit, ok bool, code int16) {
			switch {
			case code != 0:
				l.fail(code)
				next()
			case ok && !h.head.Control && h.batch.NumRecords() > 0:
				// For a compressed batch, an older broker may answer with the batch's last offset.
				f.recordAt(l, h, next, func(delta, t int64) bool { return t >= ts && h.at.P+delta >= r.start })
			default:
				f.index(l, r, r.start, func(x *timeline, code int16) {
					if code != 0 {
						l.fail(code)
						next()
						return
					}
					ts, at, ok := x.max()
					if !ok {
						l.answer(-1, -1, -1)
						next()
						return
					}
					f.atTime(l, r, at, ts, true, next)
				})
			}
		})
	})
}

// index extends the partition's time index, which begins at from or before, to
// the high watermark.
func (f *listOffsets) index(l *offsetLookup, r *reader, from int64, done func(x *timeline, code int16)) {
	x := r.chart(l.log).timeline(max(from, r.start), r.start)
	start := x.end()
	if start >= r.end {
		done(x, 0)
		return
	}
	r.scan(l.log.Log, start, r.end, maxScanBytes, func(b protocol.Batch, e epochBatch) bool {
		_, live, ahead := place(l.log.Log, e)
		if live && !e.Control && b.NumRecords() > 0 {
			x.add(e.P, e.PEnd(), b.MaxTimestamp())
		}
		return !ahead
	}, func(end scanEnd) { done(x, end.code) })
}

// recordAt answers with the first record of a live batch that want accepts, or with -1. want runs on a worker and gets
// each record's physical offset delta and timestamp.
func (f *listOffsets) recordAt(l *offsetLookup, h hit, next func(), want func(delta, timestamp int64) bool) {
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
			l.answer(-1, -1, -1)
		default:
			l.answer(v, ts, h.at.Epoch)
		}
		next()
	})
}

// reply groups the answers by topic and sends them.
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
	f.resp.ThrottleMillis = max(f.resp.ThrottleMillis, f.x.State().patience.throttle)
	replyKmsg(f.x, f.resp)
}

// bounded calls then once r knows the log's bounds. If they can't be read, the lookup fails and next is called instead.
func (l *offsetLookup) bounded(r *reader, next, then func()) {
	r.bounds(func(code int16) {
		if code != 0 {
			l.fail(code)
			then = next
		}
		then()
	})
}
