package users

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// A client address may try freeGuesses wrong passwords for one user name at once, and then one more in each guessInterval.
//
// The interval is short because it also delays correct logins: all logins for one name from one address wait in the same queue. Many
// clients with an outdated password may share that address. With SCRAM, each of their logins counts as a new guess, because SCRAM doesn't
// reveal that the password is the same. With this interval, 300 such clients delay a correct login by 3 s.
const (
	freeGuesses   = 50
	guessInterval = 10 * time.Millisecond
)

// guessThrottle limits the rate at which passwords can be guessed, for each pair of client address and user name. It delays the
// verification itself. Delaying only the refusal would not help, because an attacker needn't wait for the refusal. All pairs share a fixed
// number of buckets, so that an attacker can't fill the memory.
type guessThrottle [4096]guessBucket

// guessBucket is one token bucket of the [guessThrottle]. It limits the rate of wrong passwords for the pairs of client address and user
// name that hash to it.
type guessBucket struct {
	lock         ctxsync.Lock // lock guards the other fields, and admits the logins in the order of their arrival.
	refilledAt   time.Time    // when the bucket will be full again after the guesses so far
	recentHashes [4]uint64    // the hashes of the last wrong passwords, newest first
}

// passwordCheck is the result of comparing a login's password with the user's passwords. The [guessThrottle] uses it to decide whether the
// login counts as a new guess.
type passwordCheck struct {
	known bool   // the password is one of the user's current or former passwords, so the login is not a guess
	hash  uint64 // a keyed hash of the password, or 0 if the mechanism doesn't reveal the password
}

// check waits until the rate limit allows another guess, and then calls verify, which must be quick. Only a new wrong password counts
// against the limit. All logins wait in the same way, because a quick response to some passwords would let an attacker test passwords
// without waiting. key selects the bucket, and is a keyed hash of the client's address and user name.
func (g *guessThrottle) check(ctx context.Context, key []byte, verify func() passwordCheck) error {
	c := &g[int(binary.BigEndian.Uint16(key))%len(g)]
	err := c.lock.Acquire(ctx)
	if err != nil {
		return err
	}
	defer c.lock.Release()
	wait := time.Until(c.refilledAt.Add(-(freeGuesses - 1) * guessInterval))
	if wait > 0 && !backoff.Sleep(ctx, wait) {
		return ctx.Err()
	}
	v := verify()
	repeated := v.hash != 0 && slices.Contains(c.recentHashes[:], v.hash)
	if v.known || repeated {
		return nil
	}
	c.refilledAt = time.Now().Add(max(time.Until(c.refilledAt), 0) + guessInterval)
	if v.hash != 0 {
		copy(c.recentHashes[1:], c.recentHashes[:])
		c.recentHashes[0] = v.hash
	}
	return nil
}
