package virtual

import (
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A look-up takes a read without records for the end of the log. But brokers
// also answer without records when the client is over its quota (KIP-219), when
// a read from remote storage is late or over its quota (KIP-405), and when they
// refer the client to another replica (KIP-392). This file tells these apart, as
// logread.Fetch does for Lockstep's own connections.

const (
	// lookupPatience is how long the look-ups of one request wait for a broker in
	// all. It stays below the 10 s that franz-go allows a request.
	lookupPatience = 8 * time.Second
	// firstRemoteWait is the wait of the first repeated read; it doubles. Older
	// brokers give a remote read only the request's own wait.
	firstRemoteWait = 250 * time.Millisecond

	lastFetchByName     = 12
	lastFetchFromLeader = 10 // later versions ask the broker's replica selector
	firstLocalOffsets   = 8  // ListOffsets knows TimestampEarliestLocal from here on
)

// patience is how long the running exchange may still wait for its look-ups.
type patience struct {
	until    time.Time // zero: it has not waited yet
	throttle int32     // a throttle time (ms) that was too long to wait for; the client gets it
}

// mayWait reports whether the exchange has time for a wait of d.
func (r *reader) mayWait(d time.Duration) bool {
	w := &r.x.State().patience
	now := r.h.now()
	if w.until.IsZero() {
		w.until = now.Add(lookupPatience)
		r.x.OnEnd(func() { *w = patience{} })
	}
	return !now.Add(d).After(w.until)
}

// muted reports whether the broker ignores this connection for longer than the
// exchange can wait, so that nothing more should be asked.
func muted(x Exchange) bool { return x.State().patience.throttle > 0 }

// chunk is one answer; its records live until the callback returns.
type chunk struct {
	code    int16
	records []byte
	start   int64 // physical log start
	hw      int64
}

// physicalRead is one Fetch of a look-up.
type physicalRead struct {
	from     int64
	maxBytes int32
	wait     time.Duration
	version  int16 // the highest to use
}

// read fetches from physical offset p, up to maxBytes but one batch at least.
// It reads uncommitted transactions too, because stamps decide what is live. A
// chunk without records and without a code means that the log has no more.
func (r *reader) read(p int64, maxBytes int32, cb func(chunk)) {
	r.insist(physicalRead{from: p, maxBytes: max(maxBytes, 1), version: lastFetchByName}, cb)
}

// insist repeats q while the broker holds records back.
func (r *reader) insist(q physicalRead, cb func(chunk)) {
	due := r.h.now().Add(q.wait)
	r.fetch(q, func(c chunk) {
		if c.code != 0 || len(c.records) > 0 || q.from >= c.hw {
			cb(c)
			return
		}
		r.withheld(q, c.hw, func(held bool, code int16) {
			pause := max(due.Sub(r.h.now()), 0)
			q.wait = backoff.After(q.wait, firstRemoteWait, math.MaxInt64) // mayWait limits it
			switch {
			case code != 0 || !held:
				cb(chunk{code: code, hw: c.hw})
			case r.optional || !r.mayWait(pause+q.wait):
				cb(chunk{code: retryLater})
			default:
				r.x.After(pause, func() { r.insist(q, cb) })
			}
		})
	})
}

// withheld finds out whether the log has records in [q.from, hw) although q
// brought none. A cleaner before Kafka 4 may remove a log's last batches. Then
// the last offset is empty too, and q.from lies in the local log.
func (r *reader) withheld(q physicalRead, hw int64, cb func(held bool, code int16)) {
	probe := func() {
		r.fetch(physicalRead{from: hw - 1, maxBytes: probeBytes, version: lastFetchByName}, func(last chunk) {
			cb(len(last.records) > 0, last.code)
		})
	}
	switch _, hi, _ := r.x.UpstreamVersion(protocol.KeyListOffsets); {
	case q.wait > 0: // the first read has found that out
		cb(true, 0)
	case hi < firstLocalOffsets:
		probe()
	default: // before the probe, which would use up the quota of remote reads
		r.listOffset(protocol.TimestampEarliestLocal, func(local int64, _ int32, code int16) {
			if code != 0 || q.from < local {
				cb(true, code)
				return
			}
			probe()
		})
	}
}

// fetch sends q, and sends it again after a throttled answer or a referral.
func (r *reader) fetch(q physicalRead, cb func(chunk)) {
	lo, hi, ok := r.x.UpstreamVersion(protocol.KeyFetch)
	version := min(hi, q.version)
	if !ok || version < max(lo, 4) {
		r.x.Log().Error("the broker speaks no Fetch version that can be used for look-ups", "topic", r.key.Topic, "min", lo, "max", hi)
		cb(chunk{code: kerr.UnsupportedVersion.Code})
		return
	}
	if *r.spent > maxLookupBytes || muted(r.x) {
		cb(chunk{code: retryLater})
		return
	}
	req := kmsg.NewPtrFetchRequest()
	req.Version = version
	req.SessionID = 0
	req.SessionEpoch = sessionEpochFinal
	req.MaxBytes = q.maxBytes
	if q.wait > 0 {
		req.MinBytes = 1
		req.MaxWaitMillis = int32(q.wait.Milliseconds())
	}
	part := kmsg.NewFetchRequestTopicPartition()
	part.Partition = r.key.Partition
	part.FetchOffset = q.from
	part.PartitionMaxBytes = q.maxBytes
	req.Topics = []kmsg.FetchRequestTopic{{Topic: r.key.Topic, Partitions: []kmsg.FetchRequestTopicPartition{part}}}
	ask(r.x, req, func(resp *kmsg.FetchResponse) {
		switch a := r.partitionOf(resp); {
		case resp.ErrorCode != 0:
			cb(chunk{code: resp.ErrorCode})
		case a == nil:
			wait := max(kconn.ThrottleOf(resp), heldPause)
			if !r.mayWait(wait) {
				r.x.State().patience.throttle = max(resp.ThrottleMillis, 0)
				cb(chunk{code: retryLater})
				return
			}
			r.x.After(wait, func() { r.fetch(q, cb) })
		case a.PreferredReadReplica >= 0 && len(a.RecordBatches) == 0 && version > lastFetchFromLeader:
			q.version = lastFetchFromLeader
			r.fetch(q, cb)
		default:
			*r.spent += int64(len(a.RecordBatches))
			cb(chunk{code: a.ErrorCode, records: a.RecordBatches, start: a.LogStartOffset, hw: a.HighWatermark})
		}
	})
}

// partitionOf returns the reader's partition in resp, or nil.
func (r *reader) partitionOf(resp *kmsg.FetchResponse) *kmsg.FetchResponseTopicPartition {
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			if t.Topic == r.key.Topic && t.Partitions[i].Partition == r.key.Partition {
				return &t.Partitions[i]
			}
		}
	}
	return nil
}
