package twin

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"testing"

	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
)

// link is a TCP relay between a Lockstep process and its source, which the test can stall or disconnect. The relay replaces the broker's
// address in responses with its own address. So no connection bypasses the relay, and a broker that tests share needs no extra listener.
type link struct {
	relay               relay.Relay
	address, advertised string

	mu      sync.Mutex
	flowing chan struct{} // this channel is closed unless the link is stalled
}

// newLink starts a relay to the address to. advertised is the only broker's address in the responses that come from there.
func newLink(t testing.TB, n network.Net, to, advertised string) (*link, error) {
	listener, err := n.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l := &link{address: listener.Addr().String(), advertised: advertised, flowing: make(chan struct{})}
	l.relay.Via, l.relay.Carry = n.DialContext, l.carry
	l.mend()
	l.relay.Serve(t, listener, to)
	t.Cleanup(l.resume)
	return l, nil
}

// encodeAddress returns a host and a port as they are encoded in Kafka's responses.
func encodeAddress(address string) []byte {
	a := netip.MustParseAddrPort(address)
	return binary.BigEndian.AppendUint32([]byte(a.Addr().String()), uint32(a.Port()))
}

// stall blocks Lockstep's own connections. The connections of the front's clients keep working, so the copy falls behind.
func (l *link) stall() {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-l.flowing:
		l.flowing = make(chan struct{})
	default:
	}
}

func (l *link) resume() {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-l.flowing:
	default:
		close(l.flowing)
	}
}

// disconnect closes all connections, and makes the relay close each new connection.
func (l *link) disconnect() { l.relay.SetDown(true) }

// mend undoes stall and disconnect.
func (l *link) mend() {
	l.resume()
	l.relay.SetDown(false)
}

func (l *link) carry(near, far net.Conn) {
	var first sync.Once
	var ofClient bool
	advertised, own := encodeAddress(l.advertised), encodeAddress(near.LocalAddr().String())
	pass := func(frame []byte) []byte {
		first.Do(func() { ofClient = bytes.Contains(frame, []byte(clientID)) })
		l.mu.Lock()
		flowing := l.flowing
		l.mu.Unlock()
		if !ofClient {
			<-flowing
		}
		return bytes.ReplaceAll(frame, advertised, own)
	}
	relay.Frames(near, far, pass, pass)
}
