package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// partDeletion holds the state of one mirror partition in a DeleteRecords request: the offset that the client sent, and the broker's offset
// to which it translates.
type partDeletion struct {
	key  partkey.Key
	log  *ledger.Partition
	v    int64 // the client's offset; -1 deletes up to the high watermark
	p    *kmsg.DeleteRecordsRequestTopicPartition
	code int16 // not 0 if the partition is refused

	physical int64 // the broker's offset up to which to delete
	start    int64 // the log start that clients saw before the deletion
	// storeStart is set if the requested log start v must be stored in the ledger. Without that, clients would see the offset of the first
	// remaining record, or a start that an earlier DeleteRecords has stored. storeStart is set only if that differs from v.
	storeStart bool
}

// deleteRecords holds the state of one client's DeleteRecords request that includes a mirrored topic. Its methods translate the offsets for
// the broker, or refuse partitions. Other topics stay in the request unchanged.
//
// A partition that is being mirrored is refused, because the source determines its log start (M7). The broker still gets that partition
// with offset 0, and so authorises the client but deletes nothing.
//
// For a STOPPED partition, the offset is translated to the broker's offset of the same record, or of the next visible record. Clients
// normally see the first remaining record as the log start. If the requested offset differs from that, as in a hole, it is stored in the
// ledger before the deletion.
type deleteRecords struct {
	h            *Handlers
	x            Exchange
	q            *kmsg.DeleteRecordsRequest
	parts        []*partDeletion
	bytesRead    int64
	lookupBudget lookupBudget
}

func (h *Handlers) handleDeleteRecords(x Exchange, version int16, body []byte) {
	q, err := protocol.DecodeDeleteRecordsRequest(version, body)
	if err != nil {
		badRequest(x, err)
		return
	}
	x.OnEnd(h.writes.begin())
	f := &deleteRecords{h: h, x: x, q: q, lookupBudget: lookupBudget{h.now, maxLookupWait}}
	for i := range q.Topics {
		t := &q.Topics[i]
		if !h.view.HasTopic(t.Topic) {
			continue
		}
		for j := range t.Partitions {
			d := &partDeletion{key: partkey.Of(t.Topic, t.Partitions[j].Partition), p: &t.Partitions[j], v: t.Partitions[j].Offset}
			d.log = h.partition(d.key, [16]byte{})
			switch {
			case d.log == nil:
				d.code = retryLater
			case !h.writable(d.log):
				d.code = h.readOnlyError(d.log)
			}
			if d.code != 0 && h.count.Refused != nil {
				h.count.Refused(d.key.Topic, d.key.Partition, "DeleteRecords")
			}
			f.parts = append(f.parts, d)
		}
	}
	if len(f.parts) == 0 {
		x.Forward()
		return
	}
	runSteps(len(f.parts), func(i int, next func()) { f.translate(f.parts[i], next) }, f.authorise)
}

// translate finds the broker's offset up to which to delete.
func (f *deleteRecords) translate(d *partDeletion, next func()) {
	if d.code != 0 || d.v < 0 || f.h.inJump(d.log, d.v) {
		d.physical = d.v
		next()
		return
	}
	f.lookupBudget.run(&d.code, func(next func()) { f.lookUp(d, next) }, next)
}

// lookUp reads the log to find the broker's offset up to which to delete, and the log start that clients would see afterwards.
func (f *deleteRecords) lookUp(d *partDeletion, next func()) {
	r := &logReader{h: f.h, x: f.x, key: d.key, bytesRead: &f.bytesRead}
	f.find(d, r, func(p, v int64, code int16) {
		d.physical = p
		d.code = code
		if code != 0 {
			next()
			return
		}
		r.virtualStart(d.log, func(start int64, code int16) {
			if known, ok := r.index(d.log).startKnown(d.log, p); ok {
				v = known
			}
			v, _ = f.h.shownStart(d.key, r.index(d.log), d.log.Record, p, v) // The error is ignored because code already reports it.
			d.start = start
			d.code = code
			// After the deletion, clients would see the log start v. That can differ from the offset in the request (d.v), for example if
			// that offset lies in a hole. The requested offset must then be stored in the ledger.
			movesStart := code == 0 && d.v > start
			d.storeStart = movesStart && v != d.v && f.h.putTrim != nil
			next()
		})
	})
}

// find translates the offset in a DeleteRecords request to the broker's offset p. Deleting up to p removes no record that the client wants
// to keep. The callback also gets v, the offset at which clients see the first remaining record.
func (f *deleteRecords) find(d *partDeletion, r *logReader, cb func(p, v int64, code int16)) {
	r.bounds(func(code int16) {
		if code != 0 {
			cb(0, 0, code)
			return
		}
		r.findEnds(d.log, r.end, func(e logEnds, code int16) {
			switch {
			case code != 0:
				cb(0, 0, code)
				return
			case d.v > e.virtual:
				cb(0, 0, kerr.OffsetOutOfRange.Code)
				return
			}
			r.locate(d.log, d.v, func(at int64, code int16) {
				if code != 0 {
					cb(0, 0, code)
					return
				}
				f.firstAt(d, r, at, e.virtual, cb)
			})
		})
	})
}

// firstAt searches for the first visible batch that has records at or above the offset in the DeleteRecords request. The search begins at
// the given broker offset. The parameter end is the log's end as clients see it.
func (f *deleteRecords) firstAt(d *partDeletion, r *logReader, at, end int64, cb func(p, v int64, code int16)) {
	r.firstVisible(d.log, at, r.end, func(h visibleBatch, ok bool, code int16) {
		switch {
		case code != 0 || !ok:
			cb(r.end, end, code)
		case h.at.V >= d.v:
			cb(h.at.P, h.at.V, 0)
		case h.head.Flags&epoch.FlagRenumbered != 0 && h.head.Stamped:
			r.endOf(h, func(v int64, code int16) {
				if code == 0 && v <= d.v {
					f.firstAt(d, r, h.at.PEnd, end, cb)
					return
				}
				cb(h.at.P, h.at.V, code) // Keeping the whole batch is safe, because it only deletes less than requested.
			})
		case h.at.VEnd <= d.v:
			f.firstAt(d, r, h.at.PEnd, end, cb)
		default:
			cb(h.at.P+d.v-h.at.V, d.v, 0)
		}
	})
}

// authorise stores new log start offsets in the ledger where that is needed, and then sends the request. Only an authorised client may
// cause such a ledger write. So authorise first sends the broker a DeleteRecords with offset 0, which checks the ACLs and deletes nothing.
func (f *deleteRecords) authorise() {
	probe := *f.q
	probe.Topics = nil
	var toStore []*partDeletion
	for _, d := range f.parts {
		if d.storeStart {
			toStore = append(toStore, d)
			probe.Topics = append(probe.Topics, kmsg.DeleteRecordsRequestTopic{
				Topic: d.key.Topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: d.key.Partition}},
			})
		}
	}
	poster, ok := f.x.(Poster)
	if len(toStore) == 0 || !ok {
		f.send()
		return
	}
	sendRequest(f.x, &probe, func(r *kmsg.DeleteRecordsResponse) {
		allowed := map[partkey.Key]int16{}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				allowed[partkey.Of(t.Topic, p.Partition)] = p.ErrorCode
			}
		}
		waiting := len(toStore)
		finish := func() {
			waiting--
			if waiting == 0 {
				f.send()
			}
		}
		for _, d := range toStore {
			d.code, ok = allowed[d.key]
			if !ok {
				d.code = retryLater
			}
			if d.code == kerr.OffsetOutOfRange.Code { // A broker may return this error for offset 0 if its log begins higher.
				d.code = 0
			}
			if d.code != 0 {
				finish()
				continue
			}
			f.h.putTrim(d.key, trimnote.Of(d.log.Record, d.v, d.physical), func(err error) {
				poster.Post(func() {
					if err != nil {
						f.x.Log().Warn("DeleteRecords waits until the ledger can be written",
							"topic", d.key.Topic, "partition", d.key.Partition, "err", err)
						d.code = retryLater
					}
					finish()
				})
			})
		}
	})
}

func (f *deleteRecords) send() {
	for _, d := range f.parts { // The ledger may have changed during the look-ups.
		now := f.h.partition(d.key, [16]byte{})
		switch {
		case d.code != 0:
		case now == nil || spanVersionOf(now) != spanVersionOf(d.log):
			d.code = retryLater
		case !f.h.writable(now):
			d.code = f.h.readOnlyError(now)
		}
		d.p.Offset = 0
		if d.code == 0 {
			d.p.Offset = d.physical
		}
	}
	sendRequest(f.x, f.q, func(r *kmsg.DeleteRecordsResponse) {
		byKey := make(map[partkey.Key][]*partDeletion, len(f.parts)) // a client may name a partition twice
		for _, d := range f.parts {
			byKey[d.key] = append(byKey[d.key], d)
		}
		for i := range r.Topics {
			t := &r.Topics[i]
			for j := range t.Partitions {
				a := &t.Partitions[j]
				k := partkey.Of(t.Topic, a.Partition)
				if ds := byKey[k]; len(ds) > 0 {
					ds[0].translateResult(a)
					if len(ds) > 1 {
						byKey[k] = ds[1:]
					}
				}
			}
		}
		replyKmsg(f.x, r)
	})
}

func (d *partDeletion) translateResult(a *kmsg.DeleteRecordsResponseTopicPartition) {
	low := a.LowWatermark
	a.LowWatermark = -1 // The broker's own offset must not reach the client.
	switch {
	case d.code != 0:
		if a.ErrorCode == 0 || a.ErrorCode == kerr.OffsetOutOfRange.Code {
			a.ErrorCode = d.code
		}
	case a.ErrorCode != 0:
	case d.v >= 0:
		a.LowWatermark = max(d.v, d.start)
	default:
		if v, ok := nativeOffset(d.log, low); ok {
			a.LowWatermark = v
		}
	}
}
