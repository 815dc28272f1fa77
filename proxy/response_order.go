package proxy

import (
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
)

// respKind says what happens to the answer of a request.
type respKind uint8

const (
	respStream  respKind = iota // passes as it comes
	respTail                    // streams, but for the broker addresses at its end
	respRewrite                 // buffered, rewritten
	respAsk                     // answers a request of an exchange
	respToken                   // a bare SASL token: streams, has no correlation id
	respProof                   // answers the request of a fence, and is dropped
	respLogin                   // answers the login that the proxy makes for its client
)

// awaited is a request that was sent to the broker and will be answered.
type awaited struct {
	key, version int16
	corr         int32
	kind         respKind
	proves       bool      // it follows a request without an answer
	settles      bool      // [Front.Settle] waits for it
	x            *exchange // respAsk
	cb           func(body []byte, err error)
	edit         moved.Edit // the last change to the answer, or nil
	topics       uint64     // the TopicsVersion at which a Fetch was passed on
	request      held.Request
}

// fifo holds the awaited answers of one upstream connection in order: a broker
// answers strictly in the order of the requests (it mutes the connection while
// it serves one).
type fifo struct {
	ring  []awaited // length is a power of two
	first int
	n     int

	popped uint64 // how many entries have left

	unproven bool // the newest request has no answer
}

func (f *fifo) len() int { return f.n }

func (f *fifo) push(a awaited) {
	a.proves = f.unproven
	f.unproven = false
	if f.n == len(f.ring) {
		bigger := make([]awaited, max(8, 2*len(f.ring)))
		for i := range f.n {
			bigger[i] = f.ring[(f.first+i)&(len(f.ring)-1)]
		}
		f.ring = bigger
		f.first = 0
	}
	f.ring[(f.first+f.n)&(len(f.ring)-1)] = a
	f.n++
}

// pushAhead enters a request that overtakes the newest n, and any without an answer among them.
func (f *fifo) pushAhead(a awaited, n int) {
	unproven := f.unproven
	f.push(a)
	f.unproven = unproven
	at, mask := f.first+f.n-1, len(f.ring)-1
	for range n {
		f.ring[at&mask] = f.ring[(at-1)&mask]
		at--
	}
	f.ring[at&mask] = a
}

// all yields the entries, oldest first.
func (f *fifo) all(yield func(*awaited) bool) {
	for i := range f.n {
		if !yield(&f.ring[(f.first+i)&(len(f.ring)-1)]) {
			return
		}
	}
}

// has reports whether a request with the API key awaits its answer.
func (f *fifo) has(key int16) bool {
	for a := range f.all {
		if a.key == key {
			return true
		}
	}
	return false
}

// head may only be called when len() > 0.
func (f *fifo) head() *awaited { return &f.ring[f.first] }

// newest may only be called when len() > 0.
func (f *fifo) newest() *awaited { return &f.ring[(f.first+f.n-1)&(len(f.ring)-1)] }

func (f *fifo) pop() awaited {
	a := f.ring[f.first]
	f.ring[f.first] = awaited{}
	f.first = (f.first + 1) & (len(f.ring) - 1)
	f.n--
	f.popped++
	return a
}
