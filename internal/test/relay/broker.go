package relay

import (
	"encoding/binary"
	"net"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Broker is a TCP relay that a test puts in front of one Kafka broker. It forwards requests and responses, and lets the test lower the
// Fetch version in ApiVersions responses, or delay and drop requests. The broker must advertise the relay's address to the clients that
// connect through the relay (see testkafka.Listener).
type Broker struct {
	Relay

	mu          sync.Mutex
	maxFetch    int16 // 0 leaves the broker's version unchanged
	fetchCounts map[int16]int
	resets      int // the number of calls of SetMaxFetch
	onRequest   func(key int16, frame []byte) bool
}

// ToBroker starts a relay that listens at from, and forwards to the broker at to, until the test ends.
func ToBroker(t testing.TB, from, to string) *Broker {
	t.Helper()
	r := &Broker{fetchCounts: map[int16]int{}}
	r.Carry = r.carry
	if _, err := r.Listen(t, from, to); err != nil {
		t.Fatal(err)
	}
	return r
}

// SetMaxFetch limits the highest Fetch version in ApiVersions responses to v, or removes the limit if v is 0. It also closes all
// connections. To clients, it looks as if a broker of another version had replaced the broker.
func (r *Broker) SetMaxFetch(v int16) {
	r.mu.Lock()
	r.maxFetch = v
	clear(r.fetchCounts)
	r.resets++
	r.mu.Unlock()
	r.Disconnect()
}

// Fetches returns how many Fetch requests of each version have been forwarded since the last call of SetMaxFetch.
func (r *Broker) Fetches() map[int16]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[int16]int{}
	for v, n := range r.fetchCounts {
		out[v] = n
	}
	return out
}

// OnRequest sets a function that is called with each request before the request is forwarded. If f returns false, the request is dropped,
// and its connection is closed. A nil f removes the function.
func (r *Broker) OnRequest(f func(key int16, frame []byte) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.onRequest = f
}

func (r *Broker) carry(client, broker net.Conn) {
	r.mu.Lock()
	resets := r.resets
	r.mu.Unlock()
	var mu sync.Mutex
	versions := map[int32]int16{} // the versions of the ApiVersions requests in flight, by correlation id
	Frames(client, broker, func(f []byte) []byte {
		if len(f) < 8 {
			return nil
		}
		key := int16(binary.BigEndian.Uint16(f))
		version := int16(binary.BigEndian.Uint16(f[2:]))
		corr := int32(binary.BigEndian.Uint32(f[4:]))
		r.mu.Lock()
		if key == int16(kmsg.Fetch) && resets == r.resets { // don't count connections from before the last SetMaxFetch
			r.fetchCounts[version]++
		}
		pass := r.onRequest
		r.mu.Unlock()
		if pass != nil && !pass(key, f) {
			return nil
		}
		if key == int16(kmsg.ApiVersions) {
			mu.Lock()
			versions[corr] = version
			mu.Unlock()
		}
		return f
	}, func(f []byte) []byte {
		if len(f) < 4 {
			return nil
		}
		mu.Lock()
		v, is := versions[int32(binary.BigEndian.Uint32(f))]
		delete(versions, int32(binary.BigEndian.Uint32(f)))
		mu.Unlock()
		if is {
			return r.limitFetchVersion(f, v)
		}
		return f
	})
}

func (r *Broker) limitFetchVersion(f []byte, version int16) []byte {
	r.mu.Lock()
	limit := r.maxFetch
	r.mu.Unlock()
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.SetVersion(version)
	if limit == 0 || resp.ReadFrom(f[4:]) != nil {
		return f
	}
	for i := range resp.ApiKeys {
		if k := &resp.ApiKeys[i]; k.ApiKey == int16(kmsg.Fetch) {
			k.MaxVersion = min(k.MaxVersion, limit)
		}
	}
	return resp.AppendTo(append([]byte(nil), f[:4]...))
}
