// Package connlimit finds out whether a broker has reached its limit on connections, so that Lockstep can leave them to its clients.
//
// A broker counts all connections of an address together, and clients connect from Lockstep's address. The broker doesn't say why it turns
// a connection away: above max.connections.per.ip it closes the connection at once, and above max.connections it doesn't accept it. A client
// that sends nonsense ends in the same way. So a client's unanswered connection is only a reason to try a connection of Lockstep's own.
package connlimit

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// These are the connections that an instance has to one broker, apart from those of its clients.
const (
	// AtRest is the most while the mirror has little to copy.
	AtRest = 12
	// AtWork is about the most during a catch-up from a distant broker, if the broker allows so many.
	AtWork = 100
	// PerFurtherMirror adds to both for each mirror beyond the first. A mirror has its own settings, and so its own fetcher, writer and
	// front. A wave adds none.
	PerFurtherMirror = 3
)

// pause is the least time between two trials.
const pause = time.Second

// Watch decides when to try a connection. The zero value is ready to use, and is safe for concurrent use.
type Watch struct {
	mu      sync.Mutex
	seen    uint64 // the dialer's count of unanswered clients at the last trial
	triedAt time.Time
	// reached says that the last trial was turned away. Clients that still wait aren't counted again, so only another trial shows whether
	// Lockstep has made enough room for them.
	reached bool
}

// TrialIsDue reports whether the caller should now call [Watch.IsReached]. That is the case if a client's connection has gone without a
// response since the last trial, or if that trial was turned away.
func (w *Watch) TrialIsDue(d *kconn.Dialer) bool {
	if d.UnansweredClients == nil {
		return false
	}
	n := d.UnansweredClients()
	w.mu.Lock()
	defer w.mu.Unlock()
	suspected := n != w.seen || w.reached
	if !suspected || time.Since(w.triedAt) < pause {
		return false
	}
	w.seen = n
	w.reached = false
	w.triedAt = time.Now()
	return true
}

// IsReached tries a connection to addr, and reports whether the broker has turned it away. Call it only for a broker that responds on other
// connections, because a broker that hangs looks the same. patience is how long the trial waits for the broker's first response.
func (w *Watch) IsReached(ctx context.Context, d *kconn.Dialer, addr string, patience time.Duration) bool {
	if !isTurnedAway(ctx, d, addr, patience) {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reached = true
	return true
}

func isTurnedAway(ctx context.Context, d *kconn.Dialer, addr string, patience time.Duration) bool {
	trial := *d
	trial.DialTimeout = patience
	trial.SASL = nil // A broker that responds has accepted the connection, and a login can be slow for other reasons.
	c, err := trial.Dial(ctx, addr)
	switch {
	case err == nil:
		c.Close()
		return false
	case ctx.Err() != nil:
		return false
	}
	// A close during the TLS handshake is reported as a mismatch.
	return errors.Is(err, kconn.ErrClosed) || errors.Is(err, kconn.ErrTLSMismatch) || errors.Is(err, kconn.ErrTimeout)
}
