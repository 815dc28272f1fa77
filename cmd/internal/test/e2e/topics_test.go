//go:build stories

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/verify"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// Every kind of hard topic, read through the proxy by every client in both isolation levels, equals what a
// read_committed reader of the source gets.
func TestEveryKindOfTopic(t *testing.T) {
	testkafka.Require(t, "python3")
	src, dst := kafka.Source(t), destination(t, 1)
	ctx := withTimeout(t, 8*time.Minute)
	for _, k := range content.Kinds() {
		require.NoError(t, k.Fill(ctx, src, "kinds-"+k.Name))
	}
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{"kinds-.*"}})
	for _, k := range content.Kinds() {
		t.Run(k.Name, func(t *testing.T) {
			ctx := withTimeout(t, 3*time.Minute)
			l := l.For(t)
			l.WaitCaughtUp(ctx, "kinds-"+k.Name, 1)
			l.CompareAll(ctx, "kinds-"+k.Name)
		})
	}
	t.Run("verify", func(t *testing.T) {
		var topics []string
		for _, k := range content.Kinds() {
			topics = append(topics, "kinds-"+k.Name)
		}
		r := l.For(t).Verify(ctx, topics...)
		require.Equal(t, verify.Equal, r.Outcome)
	})
}
