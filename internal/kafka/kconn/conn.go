package kconn

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// Range is a range of versions of a Kafka API or feature, with both ends included.
type Range struct{ Min, Max int16 }

// allocFrom is the response size above which a Conn gets its buffer from the caller's allocator, [Conn.Alloc]. Smaller responses use the
// dialer's pool directly.
const allocFrom = 8 << 10

// Conn is an authenticated connection to one Kafka broker, together with the API versions that the broker supports. Only one goroutine may
// use it at a time, but any goroutine may call Close. If Request or RoundTripRaw returns an error other than ErrNotSent, the connection is
// closed.
type Conn struct {
	d                *Dialer
	addr             string
	nc               net.Conn // the connection to use: either the field link itself, or a TLS connection on top of link
	link             *transit.Conn
	corr             int32
	versions         map[int16]Range
	features         map[string]Range
	reauthAt         time.Time // when to renew the SASL session; zero if it never ends
	sessEnd          time.Time // when the SASL session ends
	closed           atomic.Bool
	rtt              time.Duration // the shortest response time; 0 before the first response
	lastWait         time.Duration // the time until the last response's first byte
	head             []byte        // request header, reused
	clientIDOverride *string       // set during RequestAs

	mutedUntil time.Time // when the last response's throttle time ends; zero if not throttled

	// Alloc, if set, returns the Buffer for a response of n bytes, where n exceeds allocFrom. It may block. Set it
	// before the first request.
	Alloc func(ctx context.Context, n int) (*Buffer, error)

	in [8]byte
}

// Addr is the address that was dialled.
func (c *Conn) Addr() string { return c.addr }

// Features returns the supported features from the broker's ApiVersions response (v3+), or nil if the response has none.
func (c *Conn) Features() map[string]Range { return c.features }

// IsLockstep reports whether the peer is a Lockstep proxy rather than a broker.
func (c *Conn) IsLockstep() bool {
	_, ok := c.features[LockstepFeature]
	return ok
}

// Versions returns the versions of an API that the broker supports.
func (c *Conn) Versions(key int16) (Range, bool) {
	r, ok := c.versions[key]
	return r, ok
}

// Version returns the highest version of an API, between lo and hi inclusive, that the broker supports.
func (c *Conn) Version(key, lo, hi int16) (int16, error) {
	r, ok := c.versions[key]
	if !ok {
		return 0, fmt.Errorf("%w: broker %s does not have the %s API", ErrVersion, c.addr, kmsg.NameForKey(key))
	}
	v := min(r.Max, hi)
	if v < lo || v < r.Min {
		return 0, fmt.Errorf("%w: %s: broker %s has versions %d-%d, needed is one of %d-%d",
			ErrVersion, kmsg.NameForKey(key), c.addr, r.Min, r.Max, lo, hi)
	}
	return v, nil
}

// RTT returns the shortest response time on this connection, which approximates the network's round trip.
func (c *Conn) RTT() time.Duration { return c.rtt }

// LastDelay returns how much later than after a round trip the last response began to arrive. The request has spent that time at the broker,
// or in the network's queues.
func (c *Conn) LastDelay() time.Duration { return c.lastWait - c.rtt }

// Close closes the connection.
func (c *Conn) Close() error {
	if c.closed.Swap(true) {
		return nil
	}
	return c.nc.Close()
}

// Closed reports whether the connection is unusable. If the SASL session has expired while the connection was idle, Closed closes the
// connection, because the broker would close it at the next request.
func (c *Conn) Closed() bool {
	if !c.closed.Load() && !c.sessEnd.IsZero() && time.Now().After(c.sessEnd) {
		c.Close()
	}
	return c.closed.Load()
}

// Request sends req at the version that is set in req, and decodes the response. The response doesn't refer to pooled memory. ctx and the
// dialer's request timeout limit the wait.
func (c *Conn) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	if err := c.WaitThrottle(ctx); err != nil {
		return nil, err
	}
	if err := c.reauthenticate(ctx); err != nil {
		return nil, err
	}
	return c.request(ctx, req)
}

// RequestAs is like [Conn.Request], but sends the given client id instead of the dialer's.
func (c *Conn) RequestAs(ctx context.Context, clientID string, req kmsg.Request) (kmsg.Response, error) {
	c.clientIDOverride = &clientID
	defer func() { c.clientIDOverride = nil }()
	return c.Request(ctx, req)
}

func (c *Conn) request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	buf, err := c.roundTrip(ctx, req.Key(), req.GetVersion(), net.Buffers{req.AppendTo(nil)}, 0)
	if err != nil {
		return nil, err
	}
	defer buf.Release()
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	if err := resp.ReadFrom(append([]byte(nil), buf.Bytes()...)); err != nil {
		c.Close()
		return nil, fmt.Errorf("%w: %s v%d from %s: %w", ErrBadResponse, kmsg.NameForKey(req.Key()), req.GetVersion(), c.addr, err)
	}
	c.throttle(ThrottleOf(resp))
	return resp, nil
}

// RoundTripRaw sends an encoded request, and returns the response in a Buffer with one reference. body is the request without its header,
// and is not copied unless the connection uses TLS. wait is how long the broker may delay the response on purpose, and is added to the
// request timeout.
func (c *Conn) RoundTripRaw(ctx context.Context, key, version int16, body net.Buffers, wait time.Duration) (*Buffer, error) {
	if err := c.WaitThrottle(ctx); err != nil {
		return nil, err
	}
	if err := c.reauthenticate(ctx); err != nil {
		return nil, err
	}
	buf, err := c.roundTrip(ctx, key, version, body, wait)
	if err == nil {
		c.throttle(rawThrottle(key, version, buf.Bytes()))
	}
	return buf, err
}

func (c *Conn) roundTrip(ctx context.Context, key, version int16, body net.Buffers, wait time.Duration) (*Buffer, error) {
	flexible := false
	if r := kmsg.RequestForKey(key); r != nil {
		r.SetVersion(version)
		flexible = r.IsFlexible()
	}
	buf, sent, err := c.exchange(ctx, key, version, flexible, body, wait)
	if err == nil {
		return buf, nil
	}
	c.Close()
	if cause := context.Cause(ctx); cause != nil {
		err = errors.Join(cause, err)
	}
	err = fmt.Errorf("%s to %s: %w", kmsg.NameForKey(key), c.addr, classify(err))
	if !sent {
		err = errors.Join(ErrNotSent, err)
	}
	return nil, err
}

func (c *Conn) exchange(
	ctx context.Context,
	key, version int16,
	flexible bool,
	body net.Buffers,
	wait time.Duration,
) (_ *Buffer, sent bool, _ error) {
	if c.Closed() {
		return nil, false, net.ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return nil, false, err
	}
	defer c.link.Await(ctx).End()
	if err := c.nc.SetDeadline(time.Now().Add(c.d.RequestTimeout + wait)); err != nil {
		return nil, false, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.nc.SetDeadline(time.Unix(1, 0)) })
	defer stop()

	c.corr++
	size := 0
	for _, b := range body {
		size += len(b)
	}
	h := append(c.head[:0], 0, 0, 0, 0)
	h = binary.BigEndian.AppendUint16(h, uint16(key))
	h = binary.BigEndian.AppendUint16(h, uint16(version))
	h = binary.BigEndian.AppendUint32(h, uint32(c.corr))
	id := *cmp.Or(c.clientIDOverride, &c.d.ClientID)
	h = append(binary.BigEndian.AppendUint16(h, uint16(len(id))), id...)
	if flexible {
		h = append(h, 0)
	}
	binary.BigEndian.PutUint32(h, uint32(len(h)-4+size))
	c.head = h
	out := make(net.Buffers, 0, len(body)+1)
	out = append(append(out, h), body...)
	to := c.nc
	if c.d.TLS == nil && c.link.TrackWrite(size) {
		to = c.link.Conn // only the unwrapped socket can write all slices in one system call
	}
	if n, err := writeAll(to, out); err != nil {
		return nil, n > 0, err
	}
	sentAt := time.Now()
	// ApiVersions responses have header v0 in every version.
	buf, err := c.read(ctx, flexible && key != int16(kmsg.ApiVersions), sentAt)
	return buf, true, err
}

// read reads one response frame.
func (c *Conn) read(ctx context.Context, headerTags bool, sentAt time.Time) (*Buffer, error) {
	if _, err := io.ReadFull(c.nc, c.in[:]); err != nil {
		return nil, err
	}
	c.lastWait = time.Since(sentAt)
	if c.rtt == 0 || c.lastWait < c.rtt {
		c.rtt = c.lastWait
	}
	size := int32(binary.BigEndian.Uint32(c.in[:]))
	switch {
	case c.in[0] == 0x15 && c.in[1] == 3:
		return nil, fmt.Errorf("%w: the broker's port wants TLS, switch tls on", ErrTLSMismatch)
	case string(c.in[:4]) == "HTTP":
		return nil, fmt.Errorf("%w: it is HTTP", ErrBadResponse)
	case size < 4:
		return nil, fmt.Errorf("%w: frame of %d bytes", ErrBadResponse, size)
	}
	if corr := int32(binary.BigEndian.Uint32(c.in[4:])); corr != c.corr {
		return nil, fmt.Errorf("%w: frame of %d bytes with correlation id %d, expected %d", ErrBadResponse, size, corr, c.corr)
	}
	if size > c.d.MaxFrame {
		return nil, fmt.Errorf("%w: it has %d bytes, allowed are %d", ErrFrameTooLarge, size, c.d.MaxFrame)
	}
	b, err := c.alloc(ctx, int(size)-4)
	if err != nil {
		return nil, err
	}
	b.body = b.mem[:size-4]
	if _, err := io.ReadFull(c.nc, b.body); err != nil {
		b.Release()
		return nil, err
	}
	if headerTags {
		rest, err := skipTags(b.body)
		if err != nil {
			b.Release()
			return nil, err
		}
		b.body = rest
	}
	return b, nil
}

// alloc returns the Buffer for a response of n bytes.
func (c *Conn) alloc(ctx context.Context, n int) (*Buffer, error) {
	if c.Alloc == nil || n <= allocFrom {
		return c.d.Pool.Get(n), nil
	}
	b, err := c.Alloc(ctx, n)
	if err != nil {
		return nil, err
	}
	// Restart the timeout, because the time spent waiting for memory is not the broker's fault.
	err = c.nc.SetDeadline(time.Now().Add(c.d.RequestTimeout))
	if err == nil {
		err = ctx.Err() // check ctx again, because SetDeadline may have overwritten the past deadline that signals a cancellation
	}
	if err != nil {
		b.Release()
		return nil, err
	}
	return b, nil
}

func skipTags(b []byte) ([]byte, error) {
	n, w := binary.Uvarint(b)
	for ; w > 0; n-- {
		b = b[w:]
		if n == 0 {
			return b, nil
		}
		_, k := binary.Uvarint(b)
		if k <= 0 {
			break
		}
		l, m := binary.Uvarint(b[k:])
		if m <= 0 || l > uint64(len(b)-k-m) {
			break
		}
		w = k + m + int(l)
	}
	return nil, fmt.Errorf("%w: garbled response header", ErrBadResponse)
}
