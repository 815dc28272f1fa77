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

// This file serves the records that clients have written since a failover. That part of the log is called the native span. It begins at
// VStart in the offsets that clients see, and at PStart in the broker's offsets. Within it, the proxy only has to add one constant to the
// broker's offsets, and another (Bump) to the broker's leader epochs.
//
// This is correct only while the broker still has all records from before the failover. An unclean election can lose some, and new records
// would then land below PStart (H4, F5). So the proxy checks for lost records. It sends OffsetForLeaderEpoch for the broker's leader epoch
// of the last batch before the failover. That epoch must end at or above PStart.

// nativeSpan returns the range of the log that clients are writing since a failover, or nil if the log's newest span is mirrored.
func nativeSpan(l *epoch.Log) *epoch.Span {
	if s := l.Open(); s != nil && s.Kind == epoch.Native {
		return s
	}
	return nil
}

// nativeCheckTTL is how long a connection relies on a check that the broker still has all records from before the failover. A leader can
// lose records in only two ways. If it goes down, the connection closes. If it becomes a follower, truncates its log and becomes the leader
// again, more than this time passes.
const nativeCheckTTL = time.Second

// recent reports whether less than nativeCheckTTL has passed since at.
func recent(at, now time.Time) bool { return now.Sub(at) < nativeCheckTTL && now.Sub(at) >= 0 }

// partitionsPerRoundTrip is about how many partitions a broker checks in the time that one more request would take.
const partitionsPerRoundTrip = 32

// checkRate counts how often one connection has recently had to check a failed-over partition for lost records. The proxy uses the count to
// decide when checking all partitions of a topic at once is cheaper.
type checkRate struct {
	since time.Time
	n     int32
}

// siblingChecks returns checks for the other partitions of k's topic, to send along with the check for k. Each check confirms that the
// broker still has all records from before the failover.
//
// Some producers send one partition in each request. On a large topic, each of their requests would wait for its own check. So if a
// connection needs checks often, the whole topic is checked at once. Otherwise the result is empty.
func (h *Handlers) siblingChecks(x Exchange, k partkey.Key, now time.Time) (out []*nativeCheck) {
	r := &x.State().checks
	if !recent(r.since, now) {
		*r = checkRate{since: now}
	}
	r.n++
	if h.view.Partition(k.Topic, r.n*partitionsPerRoundTrip) != nil {
		return nil
	}
	for i := range r.n * partitionsPerRoundTrip {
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

// nativeCheck is one failed-over partition's entry in a check for lost records. The check makes sure that the broker still has all records
// from before the failover, because the proxy's offset translation would otherwise be wrong. Afterwards, code is 0 if the check passed, and
// otherwise the error for the client.
type nativeCheck struct {
	key  partkey.Key
	log  *ledger.Partition
	code int16
}

// checkNative checks that the broker still has all records from before the failover, for all given partitions in one request. It skips a
// partition that has not failed over, or whose log was empty at the failover. It also skips recently checked partitions, unless anew is
// set.
func (h *Handlers) checkNative(x Exchange, anew bool, parts []*nativeCheck, done func()) {
	now := h.now()
	q, ok := newEpochRequest(x)
	requested := map[partkey.Key][]*nativeCheck{} // a client may name a partition twice
	add := func(c *nativeCheck) {
		c.code = 0
		s := nativeSpan(c.log.Log)
		switch {
		case s == nil || s.PStart == 0:
			return // The partition has not failed over, or the broker had no records before the failover that could be lost.
		case !anew && recent(x.State().cursor(c.key, c.log).nativeCheckedAt, now):
			return // The check has just passed on this connection, so another round trip is not worth it.
		}

		c.code = kerr.UnknownServerError.Code
		requested[c.key] = append(requested[c.key], c)
		if len(requested[c.key]) > 1 {
			return
		}
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.Partition = c.key.Partition
		p.CurrentLeaderEpoch = -1
		p.LeaderEpoch = s.PEpoch
		addEpochPartition(q, c.key.Topic, p)
	}
	for _, c := range parts {
		add(c)
	}
	if len(requested) == 0 {
		done()
		return
	}
	last := q.Topics[len(q.Topics)-1]
	if !anew {
		for _, c := range h.siblingChecks(x, partkey.Of(last.Topic, last.Partitions[0].Partition), now) {
			add(c)
		}
	}
	if !ok || isThrottled(x) {
		code := retryLater
		if !ok {
			code = kerr.UnsupportedVersion.Code
		}
		for _, cs := range requested {
			for _, c := range cs {
				c.code = code
			}
		}
		done()
		return
	}
	sendRequest(x, q, func(r *kmsg.OffsetForLeaderEpochResponse) {
		for i := range r.Topics {
			for j := range r.Topics[i].Partitions {
				a := &r.Topics[i].Partitions[j]
				for _, c := range requested[partkey.Of(r.Topics[i].Topic, a.Partition)] {
					h.applyNativeCheck(x, c, a, now)
				}
			}
		}
		done()
	})
}

// applyNativeCheck sets c.code from the broker's OffsetForLeaderEpoch result. The result says where the leader epoch of the last batch
// before the failover ends. If that offset is below the broker's log end at the failover, the broker has lost records.
func (h *Handlers) applyNativeCheck(x Exchange, c *nativeCheck, a *kmsg.OffsetForLeaderEpochResponseTopicPartition, now time.Time) {
	switch s := nativeSpan(c.log.Log); {
	case a.ErrorCode != 0:
		c.code = a.ErrorCode
	case a.EndOffset < s.PStart: // This includes -1, which means that the broker no longer knows the epoch.
		c.code = retryLater
		if h.count.NativeLost != nil {
			h.count.NativeLost(c.key.Topic, c.key.Partition)
		}
	default:
		c.code = 0
		x.State().cursor(c.key, c.log).nativeCheckedAt = now
	}
}

func addEpochPartition(q *kmsg.OffsetForLeaderEpochRequest, topic string, p kmsg.OffsetForLeaderEpochRequestTopicPartition) {
	n := len(q.Topics)
	if n == 0 || q.Topics[n-1].Topic != topic {
		t := kmsg.NewOffsetForLeaderEpochRequestTopic()
		t.Topic = topic
		q.Topics = append(q.Topics, t)
		n++
	}
	q.Topics[n-1].Partitions = append(q.Topics[n-1].Partitions, p)
}

// checkNative calls [Handlers.checkNative] for the reader's partition.
func (r *logReader) checkNative(p *ledger.Partition, anew bool, cb func(code int16)) {
	c := &nativeCheck{key: r.key, log: p}
	r.h.checkNative(r.x, anew, []*nativeCheck{c}, func() { cb(c.code) })
}

// nativeEnds finds the end offset that clients see for a failed-over partition, by translating the broker's high watermark hw. All three
// fields of the result get that offset.
func (r *logReader) nativeEnds(p *ledger.Partition, s *epoch.Span, hw int64, cb func(e logEnds, code int16)) {
	if hw < s.PStart { // records were lost, or a new leader does not know its high watermark yet
		cb(logEnds{}, retryLater)
		return
	}
	r.checkNative(p, false, func(code int16) {
		v := hw - s.PStart + s.VStart
		cb(logEnds{v, v, v}, code)
	})
}

// isNativeEpoch reports whether leader epoch e belongs to the records written since the failover. The end offset of such an epoch must come
// from the broker.
func isNativeEpoch(l *epoch.Log, e int32) bool {
	s := nativeSpan(l)
	return s != nil && e >= l.Chain.Newest() && e >= s.Bump
}

// translateEpochEnd translates the broker's OffsetForLeaderEpoch result for a failed-over partition to the epoch and offset that clients
// see. If the broker returns an epoch from before the failover, the result is the newest epoch in the ledger, ending at the failover. (-1,
// -1) stays unchanged.
func translateEpochEnd(l *epoch.Log, s *epoch.Span, e int32, end int64) (int32, int64) {
	if end < 0 {
		return -1, -1
	}
	e += s.Bump
	if e < l.Chain.Newest() { // An epoch from before the failover ends no later than where clients' writes begin.
		return l.Chain.Newest(), s.VStart
	}
	return e, max(end, s.PStart) - s.PStart + s.VStart
}

// endOffset requests from the broker the offset at which leader epoch e ends. The epoch must have begun with or after the failover.
func (r *logReader) endOffset(p *ledger.Partition, e int32, cb func(epoch int32, end int64, code int16)) {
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
	addEpochPartition(q, r.key.Topic, part)
	sendRequest(r.x, q, func(resp *kmsg.OffsetForLeaderEpochResponse) {
		for _, t := range resp.Topics {
			for _, a := range t.Partitions {
				if t.Topic != r.key.Topic || a.Partition != r.key.Partition {
					continue
				}
				if a.ErrorCode != 0 {
					cb(-1, -1, a.ErrorCode)
					return
				}
				at, end := translateEpochEnd(p.Log, s, responseEpoch(q.Version, &a, e-s.Bump), a.EndOffset)
				cb(at, end, 0)
				return
			}
		}
		cb(-1, -1, kerr.UnknownServerError.Code)
	})
}

// responseEpoch returns the leader epoch to which the end offset in the broker's result belongs. Version 0 has no such field, so the result
// is then the requested epoch.
func responseEpoch(version int16, a *kmsg.OffsetForLeaderEpochResponseTopicPartition, requested int32) int32 {
	if version == 0 {
		return requested
	}
	return a.LeaderEpoch
}

// nativeEpoch returns the leader epoch that ListOffsets reports for a record. The record has offset v for clients, and offset p at the
// broker.
//
// If the record was written after the failover, the result is the broker's epoch pe, translated to the epoch that clients see. If the
// record is mirrored, or pe is -1, the result comes from the ledger's leader epoch history.
func nativeEpoch(l *epoch.Log, p, v int64, pe int32) int32 {
	s := nativeSpan(l)
	inNativeSpan := s != nil && p >= s.PStart && v >= s.VStart
	if inNativeSpan && pe >= 0 {
		return max(pe+s.Bump, l.Chain.Newest())
	}
	return l.Chain.At(v)
}

// nativeOffset translates the broker's offset of a record that a client wrote after a failover to the offset that clients see. It returns
// false if the record is mirrored or hidden.
func nativeOffset(p *ledger.Partition, at int64) (int64, bool) {
	i := p.Log.SpanAtP(at)
	if i < 0 || p.Log.Spans[i].Kind != epoch.Native {
		return -1, false
	}
	s := p.Log.Spans[i]
	v := at - s.PStart + s.VStart
	switch {
	case s.PEnd >= 0 && at >= s.PEnd:
		return -1, false // The record is hidden, because a failback has truncated the log at or before it.
	case i+1 < len(p.Log.Spans) && v >= p.Log.Spans[i+1].VStart:
		return -1, false // The log was truncated, and a newer record or a hole now has offset v.
	}
	return v, true
}

// newEpochRequest returns an empty OffsetForLeaderEpoch request as a consumer would send it, and reports whether the broker supports that
// API.
func newEpochRequest(x Exchange) (*kmsg.OffsetForLeaderEpochRequest, bool) {
	q := kmsg.NewPtrOffsetForLeaderEpochRequest()
	_, hi, ok := x.UpstreamVersion(q.Key())
	q.Version = min(hi, 4)
	q.ReplicaID = -1
	return q, ok
}
