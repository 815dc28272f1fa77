package proxy

import (
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
)

// respKind says what the proxy does with a broker's response: for example, whether it streams the response to the client, buffers and
// rewrites it, or uses it itself.
type respKind uint8

const (
	respStream  respKind = iota // streams to the client unchanged
	respTail                    // streams, but the brokers' addresses at its end are rewritten
	respRewrite                 // is buffered and rewritten
	respOwn                     // responds to a request that the proxy has sent itself, while handling a client's request
	respToken                   // a bare SASL token, which streams and has no correlation id
	respProbe                   // responds to the request of sendProbe, and is dropped
	respLogin                   // responds to the login that the proxy makes on its client's behalf
)

// inflightRequest describes a request that was sent to the broker and awaits its response. It tells the proxy how to treat that response.
type inflightRequest struct {
	key, version int16
	corr         int32
	kind         respKind
	afterAcks0   bool // the request follows a Produce with acks=0, so its response shows that the Produce was handled
	settleWaits  bool // [Front.Settle] waits for the response
	// x is set if the proxy has sent the request itself (respOwn). It is the client's request that the proxy is serving.
	x             *exchange
	cb            func(body []byte, err error)
	edit          moved.Edit // edit changes the response after all other rewriting. It may be nil.
	topicsVersion uint64     // the version of the set of mirrored topics when a Fetch was passed on
	request       held.Request
}

// inflightQueue is the queue of the requests that await a response on one broker connection, oldest first. It matches responses to
// requests, because a broker serves one request of a connection at a time, and so responds in order.
type inflightQueue struct {
	ring  []inflightRequest // length is a power of two
	first int
	n     int

	popped uint64 // how many entries have been removed so far

	newestIsAcks0 bool // the newest request is a Produce with acks=0, which gets no response and has no entry
}

func (f *inflightQueue) len() int { return f.n }

func (f *inflightQueue) push(a inflightRequest) {
	a.afterAcks0 = f.newestIsAcks0
	f.newestIsAcks0 = false
	if f.n == len(f.ring) {
		bigger := make([]inflightRequest, max(8, 2*len(f.ring)))
		for i := range f.n {
			bigger[i] = f.ring[(f.first+i)&(len(f.ring)-1)]
		}
		f.ring = bigger
		f.first = 0
	}
	f.ring[(f.first+f.n)&(len(f.ring)-1)] = a
	f.n++
}

// pushAhead inserts a request into the queue, ahead of the newest n requests. A Produce with acks=0 has no entry in the queue, and so
// doesn't count towards n. If such a Produce is among the newest requests, the inserted request goes ahead of it too.
func (f *inflightQueue) pushAhead(a inflightRequest, n int) {
	newestIsAcks0 := f.newestIsAcks0
	f.push(a)
	f.newestIsAcks0 = newestIsAcks0
	at, mask := f.first+f.n-1, len(f.ring)-1
	for range n {
		f.ring[at&mask] = f.ring[(at-1)&mask]
		at--
	}
	f.ring[at&mask] = a
}

// all yields the entries, oldest first.
func (f *inflightQueue) all(yield func(*inflightRequest) bool) {
	for i := range f.n {
		if !yield(&f.ring[(f.first+i)&(len(f.ring)-1)]) {
			return
		}
	}
}

// hasAny reports whether a request whose API key matches awaits its response.
func (f *inflightQueue) hasAny(matches func(key int16) bool) bool {
	for a := range f.all {
		if matches(a.key) {
			return true
		}
	}
	return false
}

// head returns the oldest entry. The queue must not be empty.
func (f *inflightQueue) head() *inflightRequest { return &f.ring[f.first] }

// newest returns the newest entry. The queue must not be empty.
func (f *inflightQueue) newest() *inflightRequest { return &f.ring[(f.first+f.n-1)&(len(f.ring)-1)] }

func (f *inflightQueue) pop() inflightRequest {
	a := f.ring[f.first]
	f.ring[f.first] = inflightRequest{}
	f.first = (f.first + 1) & (len(f.ring) - 1)
	f.n--
	f.popped++
	return a
}
