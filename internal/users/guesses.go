package users

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// One address may try freeGuesses wrong passwords for one name, and then one in each guessPace.
const (
	freeGuesses = 50
	guessPace   = 100 * time.Millisecond
)

// guesses slows down whoever tries passwords. A delayed refusal would not, because nobody has to wait for it. Names and addresses
// share a fixed number of counters, so that strangers can't fill the memory. A counter is the time at which its guesses are paid off.
type guesses struct {
	mu   sync.Mutex
	paid [4096]time.Time
}

// judge waits for a turn and then calls right, which must be quick. Only a wrong guess uses the turn up. key is a secret hash.
func (g *guesses) judge(ctx context.Context, key []byte, right func() bool) (bool, error) {
	paid := &g.paid[int(binary.BigEndian.Uint16(key))%len(g.paid)]
	g.mu.Lock()
	for time.Until(*paid) >= freeGuesses*guessPace {
		if g.mu.Unlock(); !backoff.Sleep(ctx, backoff.Spread(guessPace, 2)) {
			return false, ctx.Err()
		}
		g.mu.Lock()
	}
	defer g.mu.Unlock()
	if right() {
		return true, nil
	}
	*paid = time.Now().Add(max(time.Until(*paid), 0) + guessPace)
	return false, nil
}
