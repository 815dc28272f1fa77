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

// The copy of every kind of hard topic equals what a read_committed reader of the source gets. So does what every client reads
// at the front after a switch, in both isolation levels.
func TestEveryKindOfTopic(t *testing.T) {
	testkafka.Require(t, "python3")
	src, dst := sharedSource(t), destination(t, 1)
	ctx := withTimeout(t, 8*time.Minute)
	for _, k := range content.Kinds() {
		require.NoError(t, k.Create(ctx, src, "kinds-"+k.Name))
	}
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{"kinds-.*"}})
	var topics []string
	for _, k := range content.Kinds() {
		topics = append(topics, "kinds-"+k.Name)
		l.WaitCaughtUp(ctx, "kinds-"+k.Name, 1)
		l.CompareRaw(ctx, "kinds-"+k.Name, 0)
	}
	require.Equal(t, verify.Equal, l.Verify(ctx, topics...).Outcome)

	l.Switch(ctx, "--to", e2e.Standby)
	for _, k := range content.Kinds() {
		t.Run(k.Name, func(t *testing.T) { l.For(t).AtFront().CompareAll(withTimeout(t, 3*time.Minute), "kinds-"+k.Name) })
	}
}
