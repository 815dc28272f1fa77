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

// A look-up treats a Fetch response without records as the end of the log. But brokers also return no records in three other cases: the
// client is over its quota (KIP-219), a read from remote storage is slow or over its quota (KIP-405), or the broker refers the client to
// another replica (KIP-392). This file distinguishes these cases, as logread.Fetch does for Lockstep's own connections.

const (
	// maxLookupWait is the total time that the look-ups of one request may wait for a broker. It stays below the 10 s that franz-go allows
	// a request.
	maxLookupWait = 8 * time.Second
	// firstRemoteWait is the MaxWaitMs of the first retry, after a Fetch has returned no records although the log has some. It doubles with
	// each further retry. Older brokers give up a read from remote storage when MaxWaitMs is over.
	firstRemoteWait = 250 * time.Millisecond

	lastFetchByName     = 12
	lastFetchFromLeader = 10 // the last Fetch version for which the broker never refers to another replica
	firstLocalOffsets   = 8  // the first ListOffsets version with TimestampEarliestLocal
)

// waitBudget tracks how much longer the current client request may wait while the proxy searches the broker's log. The proxy has to wait if
// the broker throttles it, or if remote storage is slow. The budget keeps the request within the client's timeout.
type waitBudget struct {
	until    time.Time // the deadline, or zero if the request has not waited yet
	throttle int32     // a throttle time (ms) that was too long to wait for; the client gets it
}

// mayWait reports whether the client's request can wait for d more. All its waits must end within maxLookupWait after the first one began.
func (r *logReader) mayWait(d time.Duration) bool {
	w := &r.x.State().waitBudget
	now := r.h.now()
	if w.until.IsZero() {
		w.until = now.Add(maxLookupWait)
		r.x.OnEnd(func() { *w = waitBudget{} })
	}
	return !now.Add(d).After(w.until)
}

// isThrottled reports whether the broker has throttled this connection for so long that the client's request would time out (see
// maxLookupWait). No further requests should then be sent to the broker.
func isThrottled(x Exchange) bool { return x.State().waitBudget.throttle > 0 }

// readResult is one partition's result of a Fetch that the proxy has sent to look up an offset. Its records are valid only until the
// callback returns.
type readResult struct {
	code    int16
	records []byte
	start   int64 // the broker's log start
	hw      int64
}

// physicalRead holds the parameters of one Fetch that the proxy sends to search the broker's log. The field from is an offset in the
// broker's numbering, not one that clients see.
type physicalRead struct {
	from     int64
	maxBytes int32
	wait     time.Duration
	version  int16 // the highest Fetch version to use
}

// read fetches up to maxBytes, but at least one batch, from the broker's offset p. It uses read_uncommitted, because the batch headers and
// the ledger decide which batches are visible. A result without records and without an error means that the log has no more records.
func (r *logReader) read(p int64, maxBytes int32, cb func(readResult)) {
	r.readWithRetry(physicalRead{from: p, maxBytes: max(maxBytes, 1), version: lastFetchByName}, cb)
}

// readWithRetry sends the Fetch that q describes. If the response is empty although the log has records at q.from, readWithRetry tries
// again. That happens when a read from remote storage is slow or over its quota.
func (r *logReader) readWithRetry(q physicalRead, cb func(readResult)) {
	due := r.h.now().Add(q.wait)
	r.fetch(q, func(c readResult) {
		if c.code != 0 || len(c.records) > 0 || q.from >= c.hw {
			cb(c)
			return
		}
		r.hasUnreturnedRecords(q, c.hw, func(exist bool, code int16) {
			pause := max(due.Sub(r.h.now()), 0)
			q.wait = backoff.After(q.wait, firstRemoteWait, math.MaxInt64) // mayWait limits the wait.
			switch {
			case code != 0 || !exist:
				cb(readResult{code: code, hw: c.hw})
			case r.optional || !r.mayWait(pause+q.wait):
				cb(readResult{code: retryLater})
			default:
				r.x.After(pause, func() { r.readWithRetry(q, cb) })
			}
		})
	})
}

// hasUnreturnedRecords finds out whether the log has records in [q.from, hw) although the read q returned none. The range can really be
// empty, because the log cleaner before Kafka 4 may remove a log's last batches. The range counts as empty if q.from is not in remote
// storage, and a read of the last offset returns nothing too.
func (r *logReader) hasUnreturnedRecords(q physicalRead, hw int64, cb func(exist bool, code int16)) {
	probe := func() {
		r.fetch(physicalRead{from: hw - 1, maxBytes: probeBytes, version: lastFetchByName}, func(last readResult) {
			cb(len(last.records) > 0, last.code)
		})
	}
	switch _, hi, _ := r.x.UpstreamVersion(protocol.KeyListOffsets); {
	case q.wait > 0: // This is a repeated read, so the records were already found to exist.
		cb(true, 0)
	case hi < firstLocalOffsets:
		probe()
	default:
		// If q.from is below the local log start, its records are in remote storage, and count as existing. That is checked first, because
		// a test read (probe) would use up the quota for remote reads.
		r.listOffset(protocol.TimestampEarliestLocal, func(local int64, _ int32, code int16) {
			if code != 0 || q.from < local {
				cb(true, code)
				return
			}
			probe()
		})
	}
}

// fetch sends q to the broker. It sends q again after a throttled response or a referral to another replica.
func (r *logReader) fetch(q physicalRead, cb func(readResult)) {
	lo, hi, ok := r.x.UpstreamVersion(protocol.KeyFetch)
	version := min(hi, q.version)
	if !ok || version < max(lo, 4) {
		r.x.Log().Error("the broker speaks no Fetch version that can be used for look-ups", "topic", r.key.Topic, "min", lo, "max", hi)
		cb(readResult{code: kerr.UnsupportedVersion.Code})
		return
	}
	if *r.bytesRead > maxLookupBytes || isThrottled(r.x) {
		cb(readResult{code: retryLater})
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
	sendRequest(r.x, req, func(resp *kmsg.FetchResponse) {
		switch a := r.partitionOf(resp); {
		case resp.ErrorCode != 0:
			cb(readResult{code: resp.ErrorCode})
		case a == nil:
			wait := max(kconn.ThrottleOf(resp), blockedPause)
			if !r.mayWait(wait) {
				r.x.State().waitBudget.throttle = max(resp.ThrottleMillis, 0)
				cb(readResult{code: retryLater})
				return
			}
			r.x.After(wait, func() { r.fetch(q, cb) })
		case a.PreferredReadReplica >= 0 && len(a.RecordBatches) == 0 && version > lastFetchFromLeader:
			q.version = lastFetchFromLeader
			r.fetch(q, cb)
		default:
			*r.bytesRead += int64(len(a.RecordBatches))
			cb(readResult{code: a.ErrorCode, records: a.RecordBatches, start: a.LogStartOffset, hw: a.HighWatermark})
		}
	})
}

// partitionOf returns the reader's partition in resp, or nil.
func (r *logReader) partitionOf(resp *kmsg.FetchResponse) *kmsg.FetchResponseTopicPartition {
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			if t.Topic == r.key.Topic && t.Partitions[i].Partition == r.key.Partition {
				return &t.Partitions[i]
			}
		}
	}
	return nil
}
