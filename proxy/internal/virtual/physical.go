package virtual

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// retryLater is the error for a mirror topic while the proxy can't be sure of the correct response (H10). It makes all clients refresh
// their metadata and retry, in Fetch, ListOffsets, OffsetForLeaderEpoch and Produce. Other codes don't work: the Java client doesn't expect
// LEADER_NOT_AVAILABLE in a Fetch, and BROKER_NOT_AVAILABLE is fatal.
var retryLater = kerr.NotLeaderForPartition.Code

// Sizes of look-up reads.
const (
	probeBytes   int32 = 1        // reads one batch, because a broker always returns the first batch whole
	scanBytes    int32 = 64 << 10 // first read of a scan
	maxScanBytes int32 = 1 << 20  // the largest read of a scan
	// the most that one client request may read to translate its offsets; beyond that, the client must retry
	maxLookupBytes int64 = 32 << 20
)

// sendRequest sends a request to the broker on the client's connection, and passes the decoded response to cb. If that fails, the
// connection is closed, and cb is not called. The response's buffer is released when cb returns. So cb must consume or copy the records of
// a Fetch or ShareFetch; kmsg copies everything else.
func sendRequest[R kmsg.Response](x Exchange, req kmsg.Request, cb func(R)) {
	x.Send(req, func(body []byte, err error) {
		if err != nil {
			if !errors.Is(err, ErrExchangeOver) {
				x.Close(FaultBrokerEOF, err)
			}
			return
		}
		resp := req.ResponseKind()
		if err := resp.ReadFrom(body); err != nil {
			x.Close(FaultProtocolError, fmt.Errorf("answer of %s v%d: %w", kmsg.NameForKey(req.Key()), req.GetVersion(), err))
			return
		}
		cb(resp.(R))
		x.Release(body)
	})
}

// logReader reads one mirror partition's log from the broker, to look up offsets for one client request. It uses the client's own
// connection, so the broker applies the client's ACLs to every read.
type logReader struct {
	h         *Handlers
	x         Exchange
	key       partkey.Key
	bytesRead *int64 // bytes of batches read by the exchange so far
	// isolation decides whether bounds takes the high watermark or the last stable offset as the end.
	isolation int8

	start, end int64 // the broker's log start and high watermark; valid if hasBounds is set
	leader     int32 // the broker's leader epoch when the bounds were read; -1 from an old broker
	hasBounds  bool
	// prefetchedUnder is the partition's ledger state at the time when start and end were fetched in advance, or nil. A later change of
	// that state shows that they may be outdated (see dropStaleBounds).
	prefetchedUnder *ledger.Partition
	// private is this reader's own cache of look-ups, which is used while the reader reads from a follower. The follower's log may lag, and
	// so must not affect the shared cache.
	private *partitionIndex
	// optional is set if the caller can do without the result. No read then waits for remote storage.
	optional bool

	// denied is set if the client's ACLs forbid reading the log. The log's end offset then comes from the ledger, and may be a few seconds
	// old.
	denied bool
}

// index returns the partition's cache of translations between the offsets that clients see and the broker's offsets.
func (r *logReader) index(p *ledger.Partition) *partitionIndex {
	if !r.hasBounds {
		return r.h.indexes.get(r.key, p)
	}
	if r.private != nil {
		return r.private
	}
	return r.h.indexes.getForLeader(r.key, p, r.leader)
}

// bounds requests the broker's log start and high watermark, unless r has them already.
func (r *logReader) bounds(cb func(code int16)) {
	if r.hasBounds {
		cb(0)
		return
	}
	var first int16
	r.listOffset(protocol.TimestampEarliest, func(p int64, _ int32, code int16) {
		r.start = p
		first = code
	})
	r.listOffset(protocol.TimestampLatest, func(p int64, pe int32, code int16) {
		if first != 0 {
			code = first
		}
		r.leader = pe
		r.private = nil
		r.end = limitToVisible(r.h.view.Partition(r.key.Topic, r.key.Partition), p)
		r.hasBounds = code == 0
		cb(code)
	})
}

// listOffset requests one offset and its leader epoch from the broker. The epoch is -1 if the broker doesn't report it.
func (r *logReader) listOffset(timestamp int64, cb func(p int64, pe int32, code int16)) {
	r.listOffsetAs(-1, timestamp, cb)
}

func (r *logReader) listOffsetAs(replica int32, timestamp int64, cb func(p int64, pe int32, code int16)) {
	if isThrottled(r.x) {
		cb(-1, -1, retryLater)
		return
	}
	_, hi, ok := r.x.UpstreamVersion(protocol.KeyListOffsets)
	if !ok || hi < 1 {
		cb(-1, -1, kerr.UnsupportedVersion.Code)
		return
	}
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version = min(hi, firstLocalOffsets)
	req.ReplicaID = replica
	req.IsolationLevel = r.isolation
	part := kmsg.NewListOffsetsRequestTopicPartition()
	part.Partition = r.key.Partition
	part.Timestamp = timestamp
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: r.key.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{part}}}
	sendRequest(r.x, req, func(resp *kmsg.ListOffsetsResponse) {
		for _, t := range resp.Topics {
			for _, a := range t.Partitions {
				if t.Topic == r.key.Topic && a.Partition == r.key.Partition {
					cb(a.Offset, a.LeaderEpoch, a.ErrorCode)
					return
				}
			}
		}
		cb(-1, -1, kerr.UnknownServerError.Code)
	})
}

// scanEnd is the result of a scan over the batches of a broker's log: the offset at which the scan ended, and the reason. The scan failed
// if code is not 0, and the caller's callback ended it if stopped is set. Otherwise the scan reached its limit or the high watermark.
type scanEnd struct {
	next    int64 // the broker's offset after the last batch visited
	code    int16
	stopped bool
}

// scan calls visit for each batch in the range [from, to) of the broker's offsets, in order, until visit returns false. It includes a batch
// that contains from. It skips the hidden batches between two visible ranges of the log. The parameter first is the size of the first read
// in bytes, and later reads grow.
func (r *logReader) scan(l *epoch.Log, from, to int64, first int32, visit func(protocol.Batch, epoch.Batch) bool, done func(scanEnd)) {
	p := skipHiddenTail(l, from)
	if p >= to {
		done(scanEnd{next: p})
		return
	}
	r.read(p, first, func(c readResult) {
		if c.code != 0 && r.private != nil {
			// The reader is reading from a follower, whose log may lag. Only the leader can decide that an offset is out of range.
			c.code = retryLater
		}
		if c.code == kerr.OffsetOutOfRange.Code && r.hasBounds {
			// Retention has deleted records since the bounds were read. That doesn't mean that the client's offset is out of range.
			c.code = retryLater
		}
		if c.code != 0 {
			done(scanEnd{next: p, code: c.code})
			return
		}
		at := p
		rest := c.records
		for len(rest) > 0 {
			b, after, err := protocol.NextBatch(rest)
			if err != nil {
				break // the next read begins at this partial or unreadable batch
			}
			rest = after
			e := logread.Header(b)
			if e.PEnd() <= p {
				continue
			}
			if e.P >= to {
				done(scanEnd{next: to})
				return
			}
			at = e.PEnd()
			if !visit(b, e) {
				done(scanEnd{next: at, stopped: true})
				return
			}
			if j := skipHiddenTail(l, at); j > at {
				at = j
				break // The next batches in this response are hidden.
			}
		}
		if at == p { // The read made no progress: it is at the high watermark, or at a batch that can't be read.
			done(scanEnd{next: p})
			return
		}
		r.scan(l, at, to, min(max(first, scanBytes/8)*8, maxScanBytes), visit, done)
	})
}
