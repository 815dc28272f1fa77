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

// deletion is one mirror partition in a DeleteRecords request.
type deletion struct {
	key  partkey.Key
	log  *ledger.Partition
	v    int64 // as asked, -1: to the high watermark
	p    *kmsg.DeleteRecordsRequestTopicPartition
	code int16 // not 0 if the partition is refused

	physical int64 // to delete up to
	start    int64 // of the log before
	inHole   bool  // the first record that stays is not at v, or an earlier trim would hide that it is
}

// deleteRecords is one DeleteRecords request that names a mirror topic. The source decides where a mirrored log begins,
// so such a partition is refused (M7). The broker still gets it with offset 0, which authorises the client and deletes
// nothing. For a STOPPED partition the broker gets the physical offset of the record, or of the next live one. Ordinary
// topics stay in the request unchanged. A start that the remaining records wouldn't tell goes into the ledger first.
type deleteRecords struct {
	h     *Handlers
	x     Exchange
	q     *kmsg.DeleteRecordsRequest
	parts []*deletion
	spent int64
	time  lookupTime
}

func (h *Handlers) handleDeleteRecords(x Exchange, version int16, body []byte) {
	q, err := protocol.DecodeDeleteRecordsRequest(version, body)
	if err != nil {
		badRequest(x, err)
		return
	}
	x.OnEnd(h.writes.begin())
	f := &deleteRecords{h: h, x: x, q: q, time: lookupTime{h.now, lookupPatience}}
	for i := range q.Topics {
		t := &q.Topics[i]
		if !h.view.HasTopic(t.Topic) {
			continue
		}
		for j := range t.Partitions {
			d := &deletion{key: partkey.Of(t.Topic, t.Partitions[j].Partition), p: &t.Partitions[j], v: t.Partitions[j].Offset}
			d.log = h.partition(d.key, [16]byte{})
			switch {
			case d.log == nil:
				d.code = retryLater
			case !h.writable(d.log):
				d.code = h.readOnly(d.log)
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
	inTurn(len(f.parts), func(i int, next func()) { f.translate(f.parts[i], next) }, f.authorise)
}

// translate finds the physical offset.
func (f *deleteRecords) translate(d *deletion, next func()) {
	if d.code != 0 || d.v < 0 || f.h.inJump(d.log, d.v) {
		d.physical = d.v
		next()
		return
	}
	f.time.run(&d.code, func(next func()) { f.look(d, next) }, next)
}

// look reads the log for the physical offset, and for the start that the deletion leaves.
func (f *deleteRecords) look(d *deletion, next func()) {
	r := &reader{h: f.h, x: f.x, key: d.key, spent: &f.spent}
	f.find(d, r, func(p, v int64, code int16) {
		d.physical = p
		d.code = code
		if code != 0 {
			next()
			return
		}
		r.virtualStart(d.log, func(start int64, code int16) {
			if known, ok := r.chart(d.log).startKnown(d.log, p); ok {
				v = known
			}
			v, _ = f.h.shownStart(d.key, r.chart(d.log), d.log.Record, p, v) // code tells of an error
			d.start = start
			d.code = code
			// The client asks for the log start d.v, and v is the start that the remaining records would show. They differ, for
			// example, if d.v lies in a hole. putTrim, if there is one, must then store d.v in the ledger, or clients would see another
			// start.
			movesStart := code == 0 && d.v > start
			d.inHole = movesStart && v != d.v && f.h.putTrim != nil
			next()
		})
	})
}

// find looks up the physical offset to delete up to, and the virtual offset of the record there. No live record at or
// above d.v lies below it.
func (f *deleteRecords) find(d *deletion, r *reader, cb func(p, v int64, code int16)) {
	r.bounds(func(code int16) {
		if code != 0 {
			cb(0, 0, code)
			return
		}
		r.tail(d.log, r.end, func(e ends, code int16) {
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

// firstAt searches from physical offset at for the first batch that reaches d.v. end is the log's virtual end.
func (f *deleteRecords) firstAt(d *deletion, r *reader, at, end int64, cb func(p, v int64, code int16)) {
	r.firstLive(d.log, at, r.end, func(h hit, ok bool, code int16) {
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
				cb(h.at.P, h.at.V, code) // keeping the whole batch only deletes less
			})
		case h.at.VEnd <= d.v:
			f.firstAt(d, r, h.at.PEnd, end, cb)
		default:
			cb(h.at.P+d.v-h.at.V, d.v, 0)
		}
	})
}

// authorise lets the broker judge the deletions that need the ledger, with offset 0, and stores those that it allows.
func (f *deleteRecords) authorise() {
	probe := *f.q
	probe.Topics = nil
	var asked []*deletion
	for _, d := range f.parts {
		if d.inHole {
			asked = append(asked, d)
			probe.Topics = append(probe.Topics, kmsg.DeleteRecordsRequestTopic{
				Topic: d.key.Topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: d.key.Partition}},
			})
		}
	}
	poster, ok := f.x.(Poster)
	if len(asked) == 0 || !ok {
		f.send()
		return
	}
	ask(f.x, &probe, func(r *kmsg.DeleteRecordsResponse) {
		allowed := map[partkey.Key]int16{}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				allowed[partkey.Of(t.Topic, p.Partition)] = p.ErrorCode
			}
		}
		waiting := len(asked)
		finish := func() {
			waiting--
			if waiting == 0 {
				f.send()
			}
		}
		for _, d := range asked {
			d.code, ok = allowed[d.key]
			if !ok {
				d.code = retryLater
			}
			if d.code == kerr.OffsetOutOfRange.Code { // a broker may say so of an offset below its start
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
	for _, d := range f.parts { // the ledger may have moved meanwhile
		now := f.h.partition(d.key, [16]byte{})
		switch {
		case d.code != 0:
		case now == nil || spansOf(now) != spansOf(d.log):
			d.code = retryLater
		case !f.h.writable(now):
			d.code = f.h.readOnly(now)
		}
		d.p.Offset = 0
		if d.code == 0 {
			d.p.Offset = d.physical
		}
	}
	ask(f.x, f.q, func(r *kmsg.DeleteRecordsResponse) {
		asked := make(map[partkey.Key][]*deletion, len(f.parts)) // a client may name a partition twice
		for _, d := range f.parts {
			asked[d.key] = append(asked[d.key], d)
		}
		for i := range r.Topics {
			t := &r.Topics[i]
			for j := range t.Partitions {
				a := &t.Partitions[j]
				k := partkey.Of(t.Topic, a.Partition)
				if ds := asked[k]; len(ds) > 0 {
					ds[0].answer(a)
					if len(ds) > 1 {
						asked[k] = ds[1:]
					}
				}
			}
		}
		replyKmsg(f.x, r)
	})
}

func (d *deletion) answer(a *kmsg.DeleteRecordsResponseTopicPartition) {
	low := a.LowWatermark
	a.LowWatermark = -1 // a physical offset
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
