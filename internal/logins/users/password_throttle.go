package users

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// One address may try freeGuesses wrong passwords for one name, and then one in each guessPace.
//
// The pace can't be much slower. SCRAM doesn't show that two logins have the same wrong password, so a crowd of outdated clients
// looks like a guesser, and the right password waits behind all of them. At this pace, 300 of them hold it up for 3 s.
const (
	freeGuesses = 50
	guessPace   = 10 * time.Millisecond
)

// guesses slows down whoever tries passwords. A delayed refusal would not, because nobody has to wait for it. Names and addresses
// share a fixed number of counters, so that strangers can't fill the memory.
type guesses [4096]counter

type counter struct {
	turn turn.Turn // It guards the other fields, and serves the logins in the order of their arrival.
	paid time.Time // when the guesses so far are paid off
	seen [4]uint64 // the marks of the last guesses, newest first
}

// verdict is what a login's password has turned out to be.
type verdict struct {
	free bool   // It is one that the user has or had, so it is no guess.
	mark uint64 // a secret hash of the password, or 0 if the mechanism doesn't show the password
}

// judge waits for a turn and then calls verify, which must be quick. Only a new guess uses the turn up. All logins wait alike, because
// a quick answer to some passwords would let a stranger test passwords without waiting. key is a secret hash.
func (g *guesses) judge(ctx context.Context, key []byte, verify func() verdict) error {
	c := &g[int(binary.BigEndian.Uint16(key))%len(g)]
	err := c.turn.Take(ctx)
	if err != nil {
		return err
	}
	defer c.turn.End()
	wait := time.Until(c.paid.Add(-(freeGuesses - 1) * guessPace))
	if wait > 0 && !backoff.Sleep(ctx, wait) {
		return ctx.Err()
	}
	v := verify()
	repeated := v.mark != 0 && slices.Contains(c.seen[:], v.mark)
	if v.free || repeated {
		return nil
	}
	c.paid = time.Now().Add(max(time.Until(c.paid), 0) + guessPace)
	if v.mark != 0 {
		copy(c.seen[1:], c.seen[:])
		c.seen[0] = v.mark
	}
	return nil
}
