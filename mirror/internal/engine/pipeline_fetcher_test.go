package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
)

// A source broker a long way off is read over several connections; partitions
// that change theirs lose and double nothing.
// Further connections would cost a busy broker their logins, and bring nothing.
func TestABusySourceIsNotTakenForADistantOne(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newFarRig(t, 6, 16_000, 30e6)
		random, small := rand.New(rand.NewPCG(1, 1)), 0
		r.src.dial = r.dst.dial // which has no distance
		r.src.delay = func(req kmsg.Request) time.Duration {
			if _, is := req.(*kmsg.ApiVersionsRequest); is {
				small++
				if small%12 == 0 {
					return time.Millisecond
				}
			}
			return time.Duration(6+random.IntN(20)) * time.Millisecond
		}
		r.start()
		await.Poll{Every: time.Millisecond, Limit: time.Minute}.Eventually(t, "the backlog", func() bool {
			fetchers, _ := r.eng.workers.Load()
			require.LessOrEqual(t, fetchers, 1)
			return int(r.eng.Partition("t", 5).pipe.Snapshot().Bytes) > r.backlog/7
		})
	})
}

func TestATrickleTakesOneProduceForAllLanes(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const parts, rounds = 4, 20
		r := newRig(t, parts)
		r.tuning.KeepBatches = false
		r.start()
		next := int64(0)
		trickle := func() (produces int) {
			r.dst.with("t", 0, func(*fakeLog) { r.dst.produces = 0 })
			for range rounds {
				r.src.with("t", 0, func(*fakeLog) {
					for p := range int32(parts) {
						for l := r.src.log("t", p); l.end() < next+2; { // one batch, or two that are merged
							l.append(batchtest.Batch{Base: l.end(), N: 2 - int(p)/2}.Bytes())
						}
					}
				})
				next += 2
				time.Sleep(50 * time.Millisecond)
			}
			for p := range int32(parts) {
				r.reached(p, next)
				r.same(p)
			}
			r.dst.with("t", 0, func(*fakeLog) { produces = r.dst.produces })
			return produces
		}
		trickle()
		require.Equal(t, rounds, trickle())

		// A broker that was restarted has lost the end of a guest's log, which its own writer can't know.
		r.dst.with("t", 1, func(l *fakeLog) { l.truncate(l.end() - 4) })
		r.dst.dropConns()
		trickle()
	})
}

// pausedTrickle writes a record to each partition every millisecond, while the destination doesn't respond. It returns shortly before the
// pause ends.
func pausedTrickle(t *bubble.T, parts int32, records int64) *rig {
	r := newRig(t, parts)
	r.tuning.KeepBatches = false
	r.start()
	write := func(offset int64) {
		r.src.with("t", 0, func(*fakeLog) {
			for p := range parts {
				r.src.log("t", p).append(batchtest.Batch{Base: offset, N: 1}.Bytes())
			}
		})
	}
	write(0)
	for p := range parts {
		r.reached(p, 1)
	}
	time.Sleep(time.Second) // all partitions have joined the fetch
	resumes := time.Now().Add(time.Duration(records+20) * time.Millisecond)
	r.dst.with("t", 0, func(*fakeLog) {
		r.dst.produces = 0
		r.dst.delay = func(kmsg.Request) time.Duration { return time.Until(resumes) }
	})
	for i := range records {
		write(1 + i)
		time.Sleep(time.Millisecond)
	}
	return r
}

// The records that wait behind a pause of its garbage collector are the tail of the latency.
func TestOneWriteMakesUpForAPauseOfTheDestination(t *testing.T) {
	for name, c := range map[string]struct {
		parts   int32
		records int64
		writes  int
	}{
		"one partition": {1, 40, 1},
		"both lanes":    {4, 40, 1},
		"a long pause leaves the rest in the source": {1, 800, 2},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := pausedTrickle(t, c.parts, c.records)
				for p := range c.parts {
					r.reached(p, 1+c.records)
					r.same(p)
				}
				r.dst.with("t", 0, func(*fakeLog) { require.Equal(t, 1+c.writes, r.dst.produces) })
			})
		})
	}
}

func TestLingeringBatchesGoWithTheWriteThatFails(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const parts, records = 4, 40
		r := pausedTrickle(t, parts, records)
		r.dst.dropConns()
		for p := range int32(parts) {
			r.reached(p, 1+records)
			r.same(p)
		}
	})
}
