package relay

import (
	"encoding/binary"
	"net"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Broker stands in front of one broker. It hands requests and answers on frame by frame, and may change the ApiVersions
// answers and hold requests back. The broker has to advertise the relay's address to those who come through it
// (testkafka.Listener).
type Broker struct {
	Relay

	mu       sync.Mutex
	maxFetch int16 // 0: the broker's own
	answered map[int16]int
	age      int // of MaxFetch
	pass     func(key int16, frame []byte) bool
}

// ToBroker relays from an address to another until the test's end.
func ToBroker(t testing.TB, from, to string) *Broker {
	t.Helper()
	r := &Broker{answered: map[int16]int{}}
	r.Carry = r.carry
	if _, err := r.Listen(t, from, to); err != nil {
		t.Fatal(err)
	}
	return r
}

// MaxFetch lowers the newest Fetch version in ApiVersions answers (0: no more), and closes all connections: a broker of
// another version has taken this one's place.
func (r *Broker) MaxFetch(v int16) {
	r.mu.Lock()
	r.maxFetch = v
	clear(r.answered)
	r.age++
	r.mu.Unlock()
	r.Cut()
}

// Fetches is how many Fetch requests of each version were handed on since MaxFetch.
func (r *Broker) Fetches() map[int16]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[int16]int{}
	for v, n := range r.answered {
		out[v] = n
	}
	return out
}

// OnRequest sets what looks at each request before it is handed on (nil: nothing). False: it is not handed on, and its
// connection is closed.
func (r *Broker) OnRequest(f func(key int16, frame []byte) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pass = f
}

func (r *Broker) carry(client, broker net.Conn) {
	r.mu.Lock()
	age := r.age
	r.mu.Unlock()
	var mu sync.Mutex
	versions := map[int32]int16{} // ApiVersions requests under way: their versions
	Frames(client, broker, func(f []byte) []byte {
		if len(f) < 8 {
			return nil
		}
		key := int16(binary.BigEndian.Uint16(f))
		version := int16(binary.BigEndian.Uint16(f[2:]))
		corr := int32(binary.BigEndian.Uint32(f[4:]))
		r.mu.Lock()
		if key == int16(kmsg.Fetch) && age == r.age { // not what one of before had still to say
			r.answered[version]++
		}
		pass := r.pass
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
			return r.lowered(f, v)
		}
		return f
	})
}

func (r *Broker) lowered(f []byte, version int16) []byte {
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
