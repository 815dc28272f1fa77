package worlds

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// keepWriting writes a record every 200 ms, each in a transaction of its own if the client has an id for that.
func keepWriting(s *estate.Deployment, cl *kgo.Client, topic string) (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	transactional := cl.OptValues(kgo.TransactionalID)[1] == true
	var writing sync.WaitGroup
	writing.Go(func() {
		for backoff.Sleep(ctx, 200*time.Millisecond) {
			if transactional && cl.BeginTransaction() != nil {
				return
			}
			cl.ProduceSync(s.Context(), &kgo.Record{Topic: topic})
			if transactional && cl.EndTransaction(s.Context(), kgo.TryCommit) != nil {
				return
			}
		}
	})
	stop = func() { cancel(); writing.Wait() }
	s.Cleanup(stop)
	return stop
}

func TestTheCheckFindsAWriterPastTheFront(t *testing.T) {
	t.Parallel()
	const none = "writers: in .*, no topic has got more records than the front has passed on"
	for _, shape := range []world.Shape{world.Alone, world.WithPeer, world.TwoSites} {
		t.Run(fmt.Sprint(shape), func(t *testing.T) {
			onTopics(t, shape, estate.WithWaves(), func(s *estate.Deployment) {
				front := s.Front("dc1")
				keepWriting(s, s.Connect("plain", front), "alpha")
				withoutAcks := func() (stop func()) {
					return keepWriting(s, s.Connect("careless", front, kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()),
						"alpha")
				}
				stopWithoutAcks := withoutAcks()
				keepWriting(s, s.Connect("careful", front, kgo.TransactionalID("careful")), "beta")
				staysClean := func(check string) {
					s.ExpectEventually(check, 0, "every partition is MIRRORING")
					for range 4 {
						s.Expect(check, 0, none)
						time.Sleep(3 * time.Second)
					}
				}
				const there = "switch --mirror dc1 --check --wide"
				staysClean(there)
				s.Kill(0)
				s.Serve(0)
				staysClean(there)

				stop := keepWriting(s, s.Connect("stray", s.Source.Addr(0)), "alpha")
				time.Sleep(3 * time.Second)
				s.Expect(there, 1, "^Ready to switch: no, because somebody writes to topic alpha past the front")
				s.Expect("switch --mirror dc1", 1, "^Refused: somebody writes to topic alpha past the front")
				stop()
				s.Expect(there, 0, "somebody has written to topic alpha past the front")
				s.Expect("switch --mirror dc1 --json", 0, assured)
				if shape == world.Alone {
					return
				}

				// A fake broker that doesn't lead a partition drops such records without closing the connection, so it needs a new client.
				stopWithoutAcks()
				withoutAcks()
				back := there + " --back"
				stop = keepWriting(s, s.Connect("import", s.Destination.Addr(0), kgo.TransactionalID(ledger.TransactionalIDPrefix+"late")),
					"beta")
				staysClean(back)
				stop()
				keepWriting(s, s.Connect("stray", s.Destination.Addr(0)), "alpha")
				time.Sleep(3 * time.Second)
				s.Expect(back, 1, "somebody writes to topic alpha past the front")
			}, "alpha", "beta")
		})
	}
}

func TestJustAfterASwitchTheLagCountsNoRecordThatBothClustersHave(t *testing.T) {
	onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
		writer := s.Connect("writer", s.Front("dc1"))
		old := make([]*kgo.Record, 8000)
		for i := range old {
			old[i] = &kgo.Record{Topic: "alpha"}
		}
		require.NoError(s, writer.ProduceSync(s.Context(), old...).FirstErr())
		keepWriting(s, writer, "alpha")
		s.Switch("dc1", "--to new")
		for range 30 {
			out, _ := s.Run("switch --to old --check --wide")
			require.NotRegexp(s, `\d{4} offsets behind|bandwidth`, out)
			time.Sleep(300 * time.Millisecond)
		}
	}, "alpha")
}
