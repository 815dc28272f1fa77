// Package held makes the other cluster appear to clients like a follower of each partition. A response may acknowledge or show only records
// that the other cluster has. So it waits for the copy, and is shortened or gets an error if the copy takes too long. A leader does the
// same when a follower lags, and client libraries are tested only against that behaviour. The package works on responses as clients get
// them, so it needs no knowledge of how mirrored topics are stored.
//
//   - held.go decides how long a response waits.
//   - produce.go has the errors for writes, and refuses writes to a partition whose copy makes no progress.
//   - overdue.go detects a producer that has given up on a held write, and reuses its sequence numbers for other records.
//   - fetch.go and list_offsets.go show the end of the copy as the end of the log.
//   - share_fetch.go removes acquired records that are not copied yet.
package held

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// MayHold reports whether a front may have to hold the responses of the API with the given key.
func MayHold(key int16) bool {
	return key == protocol.KeyProduce || key == protocol.KeyFetch || key == protocol.KeyListOffsets || key == protocol.KeyShareFetch
}

// Request contains the details of a client's request that decide how its response is held for zero_loss, such as the timeout and the
// isolation level. The zero value is safe to use, because it stands for read_committed, which waits for the most to be copied.
type Request struct {
	Since   int64         // how far the front had read the zero-loss journal when the request arrived
	Timeout time.Duration // the timeout of a Produce request
	Headers []BatchHeader // the headers of a Produce request's idempotent batches
	// OnWithheld is called with the records that are removed from a ShareFetch response. It may be nil.
	OnWithheld func(Withheld)

	uncommitted bool                  // the isolation level is read_uncommitted
	timestamps  map[partkey.Key]int64 // the timestamp that a ListOffsets request has for each partition
}

// NeedsRequestBody reports whether requests of the API with the given key must be passed to [Request.Read].
func NeedsRequestBody(key int16) bool {
	return key == protocol.KeyFetch || key == protocol.KeyListOffsets
}

// Read fills q from a request's body. It ignores a body that it can't decode, because the broker will refuse that request.
func (q *Request) Read(key, version int16, body []byte) {
	switch key {
	case protocol.KeyFetch:
		q.readFetch(version, body)
	case protocol.KeyListOffsets:
		q.readListOffsets(version, body)
	}
}

// Response tracks one Produce, Fetch, ListOffsets or ShareFetch response that a front holds until the other cluster has its records. It
// decides when the response may be released, and what the client gets if the records are not copied in time.
type Response struct {
	Request
	Policy       zeroloss.ReleasePolicy
	Key, Version int16

	unmet         []partitionNeed
	hasReleasable bool // the response has records that need not wait
	endLowered    bool // the response's high watermark or last stable offset must be lowered to where the copy ends

	failed        bool // the broker's response already has an error for a partition
	refused       bool // a partition has the error that [Refuse] gives
	markedOverdue bool // MarkOverdue has already remembered the request's batches
}

// partitionNeed says how far one partition of a held response must be copied before its part can be released. It also has the partition's
// index within the response, so that this part can be found again.
type partitionNeed struct {
	number int
	zeroloss.Need
}

// Read decodes the response's body, and remembers the partitions whose records are not copied yet.
func (a *Response) Read(body []byte) error {
	_, err := a.walk(body, false, func(number int, n zeroloss.Need) *zeroloss.Need {
		n.Since = a.Since
		n.Timeout = a.Timeout
		if a.Policy.Passes(&n) {
			return nil
		}
		a.unmet = append(a.unmet, partitionNeed{number, n})
		return &a.unmet[len(a.unmet)-1].Need
	})
	return err
}

// Passes reports whether the client may now get all records and acknowledgements of the response.
func (a *Response) Passes() bool {
	for len(a.unmet) > 0 && a.Policy.Passes(&a.unmet[0].Need) {
		a.unmet = a.unmet[1:]
	}
	return len(a.unmet) == 0
}

const (
	// defaultProduceTimeout replaces a timeout of 0 in a Produce request. Clients can send 0 with acks=1, because a broker ignores the
	// timeout then.
	defaultProduceTimeout = 30 * time.Second
	// maxReadWait limits the hold of a Fetch or ListOffsets response. It is short, because the consumer's other partitions and its
	// heartbeats wait too, and because the consumer repeats its request at once.
	maxReadWait = 500 * time.Millisecond
	// maxUnknownEndWait limits the hold of a ListOffsets response while the front doesn't know where the partition's copy ends, as for a
	// new topic. The end is also unknown just after the destination has become unreachable. The time must suffice for the fronts to notice
	// that, and to agree on the end through the source's ledger.
	maxUnknownEndWait = 4 * time.Second
	// maxShareFetchWait limits the hold of a ShareFetch response. After this time, the uncopied records are removed from the response. The
	// time is long, because each removal uses up one of a record's few delivery attempts.
	maxShareFetchWait = 5 * time.Second
)

// MaxWait returns how long the response may be held. If the copy is known to lag, and the response has records or offsets that are already
// copied, a consumer gets these at once. An empty response is still held, because the consumer would repeat its request at once. A
// ListOffsets response may wait longer while the copy's end is unknown, so a later call can return a shorter time.
func (a *Response) MaxWait() time.Duration {
	keepsUp := func(p partitionNeed) bool { return a.Policy.Lag(&p.Need) < zeroloss.LagsAfter }
	switch {
	case a.Key == protocol.KeyProduce && a.Timeout > 0:
		// Wait for the request's whole timeout, as a broker does. After an error, some clients reuse the batch's sequence numbers, so
		// errors must not come sooner (Z16).
		return a.Timeout
	case a.Key == protocol.KeyProduce:
		return defaultProduceTimeout
	case a.Key == protocol.KeyListOffsets && slices.ContainsFunc(a.unmet, func(p partitionNeed) bool { return !a.Policy.End(&p.Need).Known }):
		// Wait until the front knows where the copy ends. The client can then be given that offset instead of an error.
		return maxUnknownEndWait
	case (a.hasReleasable || a.Key == protocol.KeyListOffsets) && !slices.ContainsFunc(a.unmet, keepsUp):
		return 0 // All the awaited copies are lagging, and there is something to give the client now.
	case a.Key == protocol.KeyShareFetch:
		return maxShareFetchWait
	}
	return maxReadWait
}

// ReleasableBody returns the response's body without the records and offsets that are not copied yet. The returned pieces may share memory
// with body. The result is nil if the body needs no change.
func (a *Response) ReleasableBody(body []byte) ([][]byte, error) {
	if reused := a.updateOverdue(body); !reused && len(a.unmet) == 0 && !a.endLowered {
		// The body needs no change. All records are copied, no end offset has to be lowered, and no acknowledgement has to be replaced
		// because of a reused sequence number.
		return nil, nil
	}

	return a.walk(body, true, func(number int, _ zeroloss.Need) *zeroloss.Need {
		if len(a.unmet) == 0 || a.unmet[0].number != number {
			return nil
		}
		n := &a.unmet[0].Need
		a.unmet = a.unmet[1:]
		if a.Policy.Passes(n) {
			return nil
		}
		return n
	})
}

// needVisitor is a callback that checks one partition of a held response. n says how far the partition's records and transaction markers
// must be copied before the client may get them. The callback returns nil if they are copied, and otherwise the unmet Need.
type needVisitor func(number int, n zeroloss.Need) (unmet *zeroloss.Need)

// walk decodes body, and calls f to check whether each partition's records are copied. It runs when the response arrives, and again with
// last set just before the response is sent. Only the last run returns a body, in which uncopied records are removed or get an error.
func (a *Response) walk(body []byte, last bool, f needVisitor) ([][]byte, error) {
	if a.Key == protocol.KeyFetch {
		var r protocol.FetchResponse
		if err := r.Decode(a.Version, body); err != nil {
			return nil, err
		}
		a.walkFetch(&r, f, last)
		if !last {
			return nil, nil
		}
		var parts protocol.Parts
		r.Encode(&parts)
		return parts.Bufs(), nil
	}
	r := kmsg.ResponseForKey(a.Key)
	if err := protocol.DecodeBody(a.Version, body, r); err != nil {
		return nil, err
	}
	switch r := r.(type) {
	case *kmsg.ProduceResponse:
		a.walkProduce(r, f)
		if last {
			a.failDropped(r)
		}
	case *kmsg.ListOffsetsResponse:
		a.walkListOffsets(r, f)
	case *kmsg.ShareFetchResponse:
		a.walkShareFetch(r, f, last)
	}
	if !last {
		return nil, nil
	}
	return [][]byte{r.AppendTo(nil)}, nil
}
