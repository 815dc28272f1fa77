package replay

import (
	"context"
	crand "crypto/rand"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestASeedDecidesEverything(t *testing.T) {
	Require(t)
	if Begin(t) {
		synctest.Test(t, gamble)
		return
	}
	play := func(seed uint64, env string) string {
		out, err := Command(t, t.Name(), seed, env).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return string(out)
	}
	seen := map[string]bool{}
	for seed := range uint64(3) {
		switch first, again := play(seed, "GOGC=400"), play(seed, "GOGC=10"); {
		case first != again:
			t.Errorf("seed %d gives %q, and then %q", seed, first, again)
		case seen[first]:
			t.Errorf("seed %d repeats another", seed)
		case strings.Contains(first, " 0 lost"):
			t.Errorf("with seed %d, nothing came between two locked sections", seed)
		default:
			seen[first] = true
		}
	}
}

// gamble prints a sum of all kinds of chance.
func gamble(t *testing.T) {
	const players, rounds = 300, 10
	var mu sync.Mutex
	var all sync.WaitGroup
	locked := func(f func()) { mu.Lock(); defer mu.Unlock(); f() }
	sum := fnv.New64()
	count := 0
	file := filepath.Join(t.TempDir(), "file")
	note := func(a ...any) { locked(func() { _, _ = fmt.Fprintln(sum, a...) }) }
	pool := sync.Pool{New: func() any { return new(rand.Int()) }}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for player := range players {
		all.Go(func() {
			own, cancel := context.WithCancel(ctx)
			defer cancel()
			for range rounds {
				select {
				case <-time.After(time.Second):
					note(player, crand.Text(), len(make([]byte, 20_000+player)))
				case <-time.After(time.Second):
				}
				var was int
				locked(func() { was = count })
				locked(func() { count = was + 1 })
			}
			byPointer, byName := map[*int]int{}, map[string]int{}
			for i := range 20 {
				byPointer[pool.Get().(*int)], byName[fmt.Sprint(i)] = i, i
			}
			for p, i := range byPointer {
				note(*p, i)
				pool.Put(p)
			}
			for name := range byName {
				note(name)
			}
			<-own.Done()
			note(player, os.WriteFile(file, nil, 0o600))
		})
	}
	all.Wait()
	host, _ := os.Hostname()
	if me, err := user.Current(); err != nil || me.Username+"@"+host != "somebody@somewhere" {
		t.Errorf("the names of this machine show: %v at %s, %v", me, host, err)
	}
	fmt.Printf("%x, %d lost updates\n", sum.Sum64(), players*rounds-count)
}
