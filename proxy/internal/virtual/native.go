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

// The open native span of a STOPPED partition holds the records that clients have written since the failover. It begins at VStart in
// clients' (virtual) offsets, and at PStart in the broker's (physical) ones. Within it, the offsets differ by a constant, and leader
// epochs by the span's Bump. So the proxy only shifts the broker's responses. This is right as long as the span is sound, which means
// that the broker still has everything below its start. After an unclean election, new records could take the offsets of lost ones (H4,
// F5). The span is sound while the broker says that the epoch of the batch before it ends at or after its start.

// nativeSpan returns the open span if it is native, or nil.
func nativeSpan(l *epoch.Log) *epoch.Span {
	if s := l.Open(); s != nil && s.Kind == epoch.Native {
		return s
	}
	return nil
}

// soundFor is how long a connection trusts that a span is sound. A leader loses its log's tail only if it goes down,
// which ends its connections, or if it follows another leader, which takes longer than this.
const soundFor = time.Second

// recent reports whether less than soundFor has passed since at.
func recent(at, now time.Time) bool { return now.Sub(at) < soundFor && now.Sub(at) >= 0 }

// roundTripWorth is about how many partitions a broker checks in the time that one more request would take.
const roundTripWorth = 32

// checkRate counts the checks that a connection has needed since a recent time.
type checkRate struct {
	since time.Time
	n     int32
}

// neighbours returns the other partitions of a topic if it pays to check them too. Some producers send one partition in
// each request. Without this, each of their requests to a large topic would wait for a check.
func (h *Handlers) neighbours(x Exchange, k partkey.Key, now time.Time) (out []*nativeCheck) {
	r := &x.State().checks
	if !recent(r.since, now) {
		*r = checkRate{since: now}
	}
	r.n++
	if h.view.Partition(k.Topic, r.n*roundTripWorth) != nil {
		return nil
	}
	for i := range r.n * roundTripWorth {
		p := h.view.Partition(k.Topic, i)
		if p == nil {
			break
		}
		if i != k.Partition && usable(p) {
			out = append(out, &nativeCheck{key: partkey.Of(k.Topic, i), log: p})
		}
	}
	return out
}

// nativeCheck is one partition for sound to check. Afterwards, code is 0 or says why its native span can't be served
// now.
type nativeCheck struct {
	key  partkey.Key
	log  *ledger.Partition
	code int16
}

// sound checks in one request that the native spans of parts are sound. It skips recently checked ones unless anew is
// set. A log needs no check if its open span is not native or begins at physical offset 0.
func (h *Handlers) sound(x Exchange, anew bool, parts []*nativeCheck, done func()) {
	now := h.now()
	q, ok := epochQuestions(x)
	asked := map[partkey.Key][]*nativeCheck{} // a client may name a partition twice
	add := func(c *nativeCheck) {
		c.code = 0
		s := nativeSpan(c.log.Log)
		switch {
		case s == nil || s.PStart == 0:
			return // The partition is not failed over, or nothing lies below its native span that could be lost.
		case !anew && recent(x.State().cursor(c.key, c.log).sound, now):
			return // The broker has just confirmed the span on this connection, so another round trip is not worth it.
		}

		c.code = kerr.UnknownServerError.Code
		asked[c.key] = append(asked[c.key], c)
		if len(asked[c.key]) > 1 {
			return
		}
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.Partition = c.key.Partition
		p.CurrentLeaderEpoch = -1
		p.LeaderEpoch = s.PEpoch
		addEpochQuestion(q, c.key.Topic, p)
	}
	for _, c := range parts {
		add(c)
	}
	if len(asked) == 0 {
		done()
		return
	}
	last := q.Topics[len(q.Topics)-1]
	if !anew {
		for _, c := range h.neighbours(x, partkey.Of(last.Topic, last.Partitions[0].Partition), now) {
			add(c)
		}
	}
	if !ok || muted(x) {
		code := retryLater
		if !ok {
			code = kerr.UnsupportedVersion.Code
		}
		for _, cs := range asked {
			for _, c := range cs {
				c.code = code
			}
		}
		done()
		return
	}
	ask(x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
		for i := range r.Topics {
			for j := range r.Topics[i].Partitions {
				a := &r.Topics[i].Partitions[j]
				for _, c := range asked[partkey.Of(r.Topics[i].Topic, a.Partition)] {
					h.judgeSound(x, c, a, now)
				}
			}
		}
		done()
	})
}

// judgeSound sets c.code from the end of the epoch that anchors the native span.
func (h *Handlers) judgeSound(x Exchange, c *nativeCheck, a *kmsg.OffsetForLeaderEpochResponseTopicPartition, now time.Time) {
	switch s := nativeSpan(c.log.Log); {
	case a.ErrorCode != 0:
		c.code = a.ErrorCode
	case a.EndOffset < s.PStart: // or -1: the epoch is not known any more
		c.code = retryLater
		if h.count.Unsound != nil {
			h.count.Unsound(c.key.Topic, c.key.Partition)
		}
	default:
		c.code = 0
		x.State().cursor(c.key, c.log).sound = now
	}
}

func addEpochQuestion(q *kmsg.OffsetForLeaderEpochRequest, topic string, p kmsg.OffsetForLeaderEpochRequestTopicPartition) {
	n := len(q.Topics)
	if n == 0 || q.Topics[n-1].Topic != topic {
		t := kmsg.NewOffsetForLeaderEpochRequestTopic()
		t.Topic = topic
		q.Topics = append(q.Topics, t)
		n++
	}
	q.Topics[n-1].Partitions = append(q.Topics[n-1].Partitions, p)
}

// sound calls Handlers.sound for the reader's partition.
func (r *reader) sound(p *ledger.Partition, anew bool, cb func(code int16)) {
	c := &nativeCheck{key: r.key, log: p}
	r.h.sound(r.x, anew, []*nativeCheck{c}, func() { cb(c.code) })
}

// nativeTail finds the ends of an open native span by shifting the broker's.
func (r *reader) nativeTail(p *ledger.Partition, s *epoch.Span, hw int64, cb func(e ends, code int16)) {
	if hw < s.PStart { // records were lost, or a new leader does not know its high watermark yet
		cb(ends{}, retryLater)
		return
	}
	r.sound(p, false, func(code int16) {
		v := hw - s.PStart + s.VStart
		cb(ends{v, v, v}, code)
	})
}

// asksBroker reports whether leader epoch e belongs to the open native span, so that only the broker knows its end.
func asksBroker(l *epoch.Log, e int32) bool {
	s := nativeSpan(l)
	return s != nil && e >= l.Chain.Newest() && e >= s.Bump
}

// joined translates the broker's end of an epoch in the open native span. The result is what the ledger's chain, joined
// with the broker's, would answer. (-1, -1) stays unchanged.
func joined(l *epoch.Log, s *epoch.Span, e int32, end int64) (int32, int64) {
	if end < 0 {
		return -1, -1
	}
	e += s.Bump
	if e < l.Chain.Newest() { // an epoch from before the span ends no later than the span's start
		return l.Chain.Newest(), s.VStart
	}
	return e, max(end, s.PStart) - s.PStart + s.VStart
}

// endOffset asks the broker where epoch e of the open native span ends.
func (r *reader) endOffset(p *ledger.Partition, e int32, cb func(epoch int32, end int64, code int16)) {
	s := nativeSpan(p.Log)
	_, hi, ok := r.x.UpstreamVersion(protocol.KeyOffsetForLeaderEpoch)
	if !ok {
		cb(-1, -1, kerr.UnsupportedVersion.Code)
		return
	}
	q := kmsg.NewPtrOffsetForLeaderEpochRequest()
	q.Version = min(hi, 4)
	q.ReplicaID = -1
	part := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	part.Partition = r.key.Partition
	part.CurrentLeaderEpoch = -1
	part.LeaderEpoch = e - s.Bump
	addEpochQuestion(q, r.key.Topic, part)
	ask(r.x, q, func(resp *kmsg.OffsetForLeaderEpochResponse) {
		for _, t := range resp.Topics {
			for _, a := range t.Partitions {
				if t.Topic != r.key.Topic || a.Partition != r.key.Partition {
					continue
				}
				if a.ErrorCode != 0 {
					cb(-1, -1, a.ErrorCode)
					return
				}
				at, end := joined(p.Log, s, answeredEpoch(q.Version, &a, e-s.Bump), a.EndOffset)
				cb(at, end, 0)
				return
			}
		}
		cb(-1, -1, kerr.UnknownServerError.Code)
	})
}

// answeredEpoch returns the epoch whose end a holds. Version 0 does not name it.
func answeredEpoch(version int16, a *kmsg.OffsetForLeaderEpochResponseTopicPartition, asked int32) int32 {
	if version == 0 {
		return asked
	}
	return a.LeaderEpoch
}

// nativeEpoch returns the epoch that ListOffsets shows for physical offset p, which is virtual offset v. pe is the broker's epoch
// there, or -1 if it has told none. In the open native span, the result is pe plus Bump. Elsewhere it comes from the chain, the
// ledger's list of the log's epochs.
func nativeEpoch(l *epoch.Log, p, v int64, pe int32) int32 {
	s := nativeSpan(l)
	inNativeSpan := s != nil && p >= s.PStart && v >= s.VStart
	if inNativeSpan && pe >= 0 {
		return max(pe+s.Bump, l.Chain.Newest())
	}
	return l.Chain.At(v)
}

// nativeOffset returns the virtual offset of a physical one in a native span. It returns false if clients don't see a record of theirs
// at that offset. A failback closes a native span, and sets PEnd to the end of its visible batches.
func nativeOffset(p *ledger.Partition, at int64) (int64, bool) {
	i := p.Log.SpanAtP(at)
	if i < 0 || p.Log.Spans[i].Kind != epoch.Native {
		return -1, false
	}
	s := p.Log.Spans[i]
	v := at - s.PStart + s.VStart
	switch {
	case s.PEnd >= 0 && at >= s.PEnd:
		return -1, false // The record lies at or above that end, so it is hidden.
	case i+1 < len(p.Log.Spans) && v >= p.Log.Spans[i+1].VStart:
		return -1, false // The next span has taken over that virtual offset, so the record was cut.
	}
	return v, true
}

// epochQuestions returns an empty OffsetForLeaderEpoch of a consumer, and whether the broker offers that API.
func epochQuestions(x Exchange) (*kmsg.OffsetForLeaderEpochRequest, bool) {
	q := kmsg.NewPtrOffsetForLeaderEpochRequest()
	_, hi, ok := x.UpstreamVersion(q.Key())
	q.Version = min(hi, 4)
	q.ReplicaID = -1
	return q, ok
}
