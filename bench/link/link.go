// Package link is a long network link on one machine. It delays packets, so the kernel's own TCP decides what a connection
// carries: both sides' socket buffers and the slow start count as they do between two regions. A relay would hide them.
//
// The link is a TUN device with the address [Here]. Each packet to [There] comes back later with its addresses exchanged.
// So whoever dials There reaches what listens Here. It loses nothing and limits no bandwidth, unless it gets [Faults].
package link

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// These addresses are reserved for documentation, and exist only in the bench's own network namespace.
const (
	Here  = "192.0.2.1"
	There = "192.0.2.2"
)

const (
	offloadHeader = 10 // struct virtio_net_hdr precedes each packet
	largestPacket = offloadHeader + 1<<16
	mostPackets   = 1 << 17 // under way at once
)

// Link is safe for concurrent use.
type Link struct {
	device  io.ReadWriteCloser
	delay   atomic.Int64
	faults  atomic.Pointer[Faults]
	carried atomic.Int64
	running sync.WaitGroup
}

type packet struct {
	due  time.Time
	data []byte
}

// Isolated reports whether the process has a new network namespace, in which not even the loopback device is up.
func Isolated() bool {
	all, err := net.Interfaces()
	return err == nil && !slices.ContainsFunc(all, func(i net.Interface) bool { return i.Flags&net.FlagUp != 0 })
}

var errShared = errors.New("the link needs a new network namespace, so that the machine's own network stays as it is")

func start(device io.ReadWriteCloser) *Link {
	l := &Link{device: device}
	l.SetFaults(Faults{})
	ways := [2]*direction{newDirection(1), newDirection(2)}
	l.running.Go(func() {
		l.receive(ways)
		for _, w := range ways {
			close(w.packets)
		}
	})
	for _, w := range ways {
		l.running.Go(func() {
			for p := range w.packets {
				time.Sleep(time.Until(p.due))
				_, _ = device.Write(p.data) // TCP sends it again
			}
		})
	}
	return l
}

func (l *Link) receive(ways [2]*direction) {
	var free []byte // packets lie side by side in it, because most are small
	for {
		if len(free) < largestPacket {
			free = make([]byte, 16*largestPacket)
		}
		n, err := l.device.Read(free)
		if err != nil {
			return
		}
		ip := free[min(offloadHeader, n):n]
		payload, ok := turn(ip)
		if !ok {
			continue
		}
		l.carried.Add(int64(payload))
		way := ways[directionOf(ip)]
		if due, arrives := way.pass(payload, *l.faults.Load(), time.Duration(l.delay.Load()), time.Now()); arrives {
			way.packets <- packet{due, free[:n]}
			free = free[n:]
		}
	}
}

// turn exchanges the addresses of a packet of TCP over IPv4. Its checksums are sums, so they stay right.
func turn(p []byte) (payload int, ok bool) {
	const header, tcp = 20, 6
	if len(p) < 2*header || p[0] != 0x45 || p[9] != tcp {
		return 0, false
	}
	from, to := (*[4]byte)(p[12:]), (*[4]byte)(p[16:])
	*from, *to = *to, *from
	return len(p) - header - 4*int(p[header+12]>>4), true
}

// SetRoundTrip applies to the packets that are sent from now on.
func (l *Link) SetRoundTrip(d time.Duration) { l.delay.Store(int64(d / 2)) }

// SetFaults applies to the packets that are sent from now on.
func (l *Link) SetFaults(f Faults) { l.faults.Store(&f) }

// Carried returns the bytes that were sent in both directions, without the headers of IP and TCP.
func (l *Link) Carried() int64 { return l.carried.Load() }

// Close removes the device.
func (l *Link) Close() {
	_ = l.device.Close()
	l.running.Wait()
}
