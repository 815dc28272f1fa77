package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A ledger that refuses what a command asks for is not asked again and again,
// although the failure to be written waits behind the command.
func TestCommandBeforeAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := runningPartition(t)
		store := p.eng.Store.(*fakeStore)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		puts := 0
		store.hook(func(*ledger.PartitionState) error {
			puts++
			if puts == 1000 {
				cancel() // time stands still here while it is busy
			}
			return kerr.TopicAuthorizationFailed
		})
		store.mu.Lock()
		part := *store.parts[partkey.Of("t", 0)]
		part.Command = &ledger.Command{Topic: "t", Mirror: "m", Seq: 1, Desired: epoch.StateStopped}
		store.parts[partkey.Of("t", 0)] = &part
		store.mu.Unlock()
		p.run(ctx)
		require.Less(t, puts, 60)
		require.Greater(t, puts, 10)
	})
}
