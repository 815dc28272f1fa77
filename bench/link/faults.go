package link

import (
	"bytes"
	"math"
	"math/rand/v2"
	"time"
)

// Faults make the link as bad as a real one. The zero value has none.
type Faults struct {
	// Loss is the share of the packets of 1,500 bytes that are lost at random. The kernel hands over several such packets at once, and they
	// are then lost together.
	Loss float64
	// BytesPerSecond limits each direction. Packets queue for up to a round trip, and further packets are lost.
	BytesPerSecond float64
}

const (
	segmentBytes = 1448 // the payload of a packet of 1,500 bytes
	headerBytes  = 1500 - segmentBytes
)

// direction is one of the link's two directions.
type direction struct {
	packets chan packet
	random  *rand.Rand
	freeAt  time.Time // when the packets so far have been sent
}

func newDirection(seed uint64) *direction {
	return &direction{packets: make(chan packet, mostPackets), random: rand.New(rand.NewPCG(seed, seed))}
}

// directionOf returns 1 for a packet to a broker, and 0 for one from a broker. Both ends have the same address, but the brokers' ports lie
// below those that the kernel gives to clients.
func directionOf(ip []byte) int {
	from, to := ip[20:22], ip[22:24]
	if bytes.Compare(from, to) > 0 {
		return 1
	}
	return 0
}

// pass returns when a packet arrives, or false if it is lost. delay is half of the round trip.
func (d *direction) pass(payload int, f Faults, delay time.Duration, now time.Time) (time.Time, bool) {
	segments := max(math.Ceil(float64(payload)/segmentBytes), 1)
	if f.Loss > 0 && d.random.Float64() > math.Pow(1-f.Loss, segments) {
		return now, false
	}
	if f.BytesPerSecond == 0 {
		return now.Add(delay), true
	}
	queued := max(d.freeAt.Sub(now), 0)
	if queued > 2*delay {
		return now, false
	}
	sending := (float64(payload) + segments*headerBytes) / f.BytesPerSecond
	d.freeAt = now.Add(queued + time.Duration(sending*float64(time.Second)))
	return d.freeAt.Add(delay), true
}
