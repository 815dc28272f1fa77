// Package held makes the other cluster look to clients like a follower of each partition. It reads which offsets an answer tells
// of, and takes out those that are not safe there, as a leader does whose follower lags. Client libraries are tested against
// nothing else. It sees answers as clients get them, so it needs to know nothing of mirror topics.
//
//   - held.go says how long an answer waits.
//   - produce.go has the errors of writes, and refuses those to a partition that stands still.
//   - overdue.go acknowledges no other records under the sequence numbers of a write that was held.
//   - fetch.go and list_offsets.go end the log at the safe offset.
//   - share_fetch.go takes acquired records out.
package held

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Concerns reports whether the answers of an API may have to wait.
func Concerns(key int16) bool {
	return key == protocol.KeyProduce || key == protocol.KeyFetch || key == protocol.KeyListOffsets || key == protocol.KeyShareFetch
}

// Request is what the hold of an answer depends on. With the zero value, an answer shows the least.
type Request struct {
	Since   int64         // see [zeroloss.Need]
	Timeout time.Duration // of a Produce
	Headers []Header      // of its idempotent batches
	// Withheld hears of the records that a ShareFetch goes without. It may be nil.
	Withheld func(Withheld)

	uncommitted bool                  // the reader doesn't ask what has become of transactions
	timestamps  map[partkey.Key]int64 // for which a ListOffsets asks
}

// Reads reports whether [Request.Read] needs the requests of an API.
func Reads(key int16) bool { return key == protocol.KeyFetch || key == protocol.KeyListOffsets }

// Read takes in a request's body. One that it can't read is the broker's to refuse.
func (q *Request) Read(key, version int16, body []byte) {
	switch key {
	case protocol.KeyFetch:
		q.readFetch(version, body)
	case protocol.KeyListOffsets:
		q.readListOffsets(version, body)
	}
}

// Answer is one of an API that [Concerns] names.
type Answer struct {
	Request
	Gate         zeroloss.Gate
	Key, Version int16

	unmet  []place
	gives  bool // it has records that need not wait
	beyond bool // it shows an end beyond the safe offset

	failed  bool // a write has an error from the start
	refused bool // it may be that of [Refuse]
	overdue bool // see [Answer.Overdue]
}

// place is a need of the partition that has a number in the answer's order.
type place struct {
	number int
	zeroloss.Need
}

// Read finds out what a body must wait for.
func (a *Answer) Read(body []byte) error {
	_, err := a.walk(body, false, func(number int, n zeroloss.Need) *zeroloss.Need {
		n.Since = a.Since
		n.Timeout = a.Timeout
		if a.Gate.Passes(&n) {
			return nil
		}
		a.unmet = append(a.unmet, place{number, n})
		return &a.unmet[len(a.unmet)-1].Need
	})
	return err
}

// Passes reports whether the client may get all records and acknowledgements of the answer now.
func (a *Answer) Passes() bool {
	for len(a.unmet) > 0 && a.Gate.Passes(&a.unmet[0].Need) {
		a.unmet = a.unmet[1:]
	}
	return len(a.unmet) == 0
}

const (
	// usualTimeout stands in for a timeout of 0, which means nothing to a broker beside acks=1.
	usualTimeout = 30 * time.Second
	// readPatience is short, because a reader's other partitions and its heartbeats wait too, and it asks again at once.
	readPatience = 500 * time.Millisecond
	// errorPatience is for an end of which nothing can be said yet, such as that of a new topic. It outlasts the time in which
	// the fronts notice a silent journal and store their bounds.
	errorPatience = 4 * time.Second
	// sharePatience is long, because records that a ShareFetch goes without cost one of their few deliveries.
	sharePatience = 5 * time.Second
)

// Patience returns how long the answer may wait. A reader doesn't wait for a copy that is known to lag, unless it would get
// nothing and ask again at once. The patience of a ListOffsets shrinks when its ends become known.
func (a *Answer) Patience() time.Duration {
	keepsUp := func(p place) bool { return a.Gate.Lag(&p.Need) < zeroloss.LagsAfter }
	switch {
	case a.Key == protocol.KeyProduce && a.Timeout > 0:
		return a.Timeout // An earlier error than a broker's could make the client reuse its sequence numbers (Z16).
	case a.Key == protocol.KeyProduce:
		return usualTimeout
	case a.Key == protocol.KeyListOffsets && slices.ContainsFunc(a.unmet, func(p place) bool { return !a.Gate.End(&p.Need).Known }):
		return errorPatience // Without a known end, the client would get an error instead of a lower offset.
	case (a.gives || a.Key == protocol.KeyListOffsets) && !slices.ContainsFunc(a.unmet, keepsUp):
		return 0 // Every copy that the response waits for lags, and the client can be given records or offsets now.
	case a.Key == protocol.KeyShareFetch:
		return sharePatience
	}
	return readPatience
}

// Safe returns a body without what is not safe now, in pieces that may alias it. It returns nil if the body can stay as it is.
func (a *Answer) Safe(body []byte) ([][]byte, error) {
	if again := a.settle(body); !again && len(a.unmet) == 0 && !a.beyond {
		return nil, nil // No sequence number may have been reused, no need is unmet, and no log end has to be lowered.
	}

	return a.walk(body, true, func(number int, _ zeroloss.Need) *zeroloss.Need {
		if len(a.unmet) == 0 || a.unmet[0].number != number {
			return nil
		}
		n := &a.unmet[0].Need
		a.unmet = a.unmet[1:]
		if a.Gate.Passes(n) {
			return nil
		}
		return n
	})
}

// visit sees the need of each partition that has one, and returns it if it is not met.
type visit func(number int, n zeroloss.Need) (unmet *zeroloss.Need)

// walk returns the changed body if it is the last one, after which the client gets the answer.
func (a *Answer) walk(body []byte, last bool, f visit) ([][]byte, error) {
	if a.Key == protocol.KeyFetch {
		var r protocol.FetchResponse
		if err := r.Decode(a.Version, body); err != nil {
			return nil, err
		}
		a.fetch(&r, f, last)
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
		a.produce(r, f)
		if last {
			a.failDropped(r)
		}
	case *kmsg.ListOffsetsResponse:
		a.listOffsets(r, f)
	case *kmsg.ShareFetchResponse:
		a.shareFetch(r, f, last)
	}
	if !last {
		return nil, nil
	}
	return [][]byte{r.AppendTo(nil)}, nil
}
