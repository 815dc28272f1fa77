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

// retryLater is the error for a mirror topic while the proxy has no certain answer (H10). It makes all clients refresh
// their metadata and retry, in Fetch, ListOffsets, OffsetForLeaderEpoch and Produce. A Java Fetch does not expect
// LEADER_NOT_AVAILABLE, and BROKER_NOT_AVAILABLE is fatal.
var retryLater = kerr.NotLeaderForPartition.Code

// Sizes of look-up reads.
const (
	probeBytes     int32 = 1        // one batch: a broker always returns the first whole
	scanBytes      int32 = 64 << 10 // first read of a scan
	maxScanBytes   int32 = 1 << 20  // what a scan's reads grow to
	maxLookupBytes int64 = 32 << 20 // after reading this much, an exchange tells the client to retry
)

// ask sends a request upstream as the client and decodes the answer. When that
// fails the connection is closed, and cb is not called. The answer's buffer is
// given back when cb returns: records in it (Fetch, ShareFetch) must be used up
// or copied by then; kmsg copies everything else.
func ask[R kmsg.Response](x Exchange, req kmsg.Request, cb func(R)) {
	x.Ask(req, func(body []byte, err error) {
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

// reader reads one mirror partition's physical log for one exchange: on the
// client's own connection, so that the broker authorises every read as the
// client's.
type reader struct {
	h     *Handlers
	x     Exchange
	key   partkey.Key
	spent *int64 // bytes of batches read by the exchange so far
	// isolation decides whether bounds takes the high watermark or the last stable offset as the end.
	isolation int8

	start, end int64 // physical log start and high watermark, once bounded
	leader     int32 // the physical leader epoch at that time; -1 from an old broker
	bounded    bool
	surveyed   *ledger.Partition // the ledger at the time of a survey, until stillSurveyed
	// private takes the atlas's place while the bounds are a follower's, so that
	// a lagging log misleads no other reader.
	private *chart
	// optional is set if the caller can do without the result. No read then waits for remote storage.
	optional bool

	denied bool // tail has done without the log, which the client may not read
}

// chart returns the cache for the log that r reads.
func (r *reader) chart(p *ledger.Partition) *chart {
	if !r.bounded {
		return r.h.atlas.chart(r.key, p)
	}
	if r.private != nil {
		return r.private
	}
	return r.h.atlas.chartUnder(r.key, p, r.leader)
}

// bounds asks for the physical log start and high watermark, unless r has them already.
func (r *reader) bounds(cb func(code int16)) {
	if r.bounded {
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
		r.end = frozen(r.h.view.Partition(r.key.Topic, r.key.Partition), p)
		r.bounded = code == 0
		cb(code)
	})
}

// listOffset asks the broker for one physical offset and its leader epoch (-1: it
// does not say).
func (r *reader) listOffset(timestamp int64, cb func(p int64, pe int32, code int16)) {
	r.listOffsetAs(-1, timestamp, cb)
}

func (r *reader) listOffsetAs(replica int32, timestamp int64, cb func(p int64, pe int32, code int16)) {
	if muted(r.x) {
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
	ask(r.x, req, func(resp *kmsg.ListOffsetsResponse) {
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

// scanEnd says how a scan ended. It failed if code is not 0, and the visitor ended it if stopped is set. Otherwise it
// reached its limit or the high watermark.
type scanEnd struct {
	next    int64 // physical offset behind the last batch visited
	code    int16
	stopped bool
}

// scan calls visit for the batches of [from, to) in physical order, until visit returns false. It includes a batch that
// contains from, and skips the dead ends of closed spans. The first read asks for first bytes, and later reads grow.
func (r *reader) scan(l *epoch.Log, from, to int64, first int32, visit func(protocol.Batch, epoch.Batch) bool, done func(scanEnd)) {
	p := jump(l, from)
	if p >= to {
		done(scanEnd{next: p})
		return
	}
	r.read(p, first, func(c chunk) {
		if c.code != 0 && r.private != nil {
			c.code = retryLater // only the leader can say that an offset is out of range
		}
		if c.code == kerr.OffsetOutOfRange.Code && r.bounded {
			c.code = retryLater // retention has passed the bounds, which says nothing about the client's offset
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
			if j := jump(l, at); j > at {
				at = j
				break // what follows in this chunk is dead
			}
		}
		if at == p { // nothing there: the high watermark, or a batch that can't be read
			done(scanEnd{next: p})
			return
		}
		r.scan(l, at, to, min(max(first, scanBytes/8)*8, maxScanBytes), visit, done)
	})
}
