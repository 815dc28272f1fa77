package relay

import (
	"net"
	"sync"
	"time"
)

// Link simulates a long-distance network link between two sites, which a test can delay or stall. Several relays can share one Link by
// using its method Carry. A stalled Link must be resumed before the relays are closed.
type Link struct {
	Delay time.Duration // in each direction

	mu      sync.Mutex
	resumed chan struct{} // nil while the link works
}

// Stall stops all traffic on the link, as a failed router does. Connections stay open, and their bytes wait until Resume is called.
func (l *Link) Stall() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resumed == nil {
		l.resumed = make(chan struct{})
	}
}

// Resume lets the bytes pass again.
func (l *Link) Resume() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resumed != nil {
		close(l.resumed)
		l.resumed = nil
	}
}

// Carry copies bytes in both directions until the server has closed its connection.
func (l *Link) Carry(client, server net.Conn) {
	var wg sync.WaitGroup
	wg.Go(func() {
		l.forward(server, client)
		if half, ok := server.(interface{ CloseWrite() error }); !ok || half.CloseWrite() != nil {
			_ = server.Close()
		}
	})
	l.forward(client, server)
	_ = client.Close()
	wg.Wait()
}

// forward copies bytes in one direction. It delays each chunk separately, so that the delay doesn't limit the throughput. The end of the
// stream is delayed like a chunk.
func (l *Link) forward(to, from net.Conn) {
	type piece struct {
		bytes []byte
		due   time.Time
	}
	pieces := make(chan piece, 256)
	go func() {
		defer close(pieces)
		buf := make([]byte, 32<<10)
		for {
			n, err := from.Read(buf)
			pieces <- piece{append([]byte(nil), buf[:n]...), time.Now().Add(l.Delay)}
			if err != nil {
				return
			}
		}
	}()
	for p := range pieces {
		time.Sleep(time.Until(p.due))
		l.mu.Lock()
		resumed := l.resumed
		l.mu.Unlock()
		if resumed != nil {
			<-resumed
		}
		if _, err := to.Write(p.bytes); err != nil {
			_ = from.Close()
		}
	}
}
