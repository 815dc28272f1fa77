//go:build long

//test:part rest

package world

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func TestCoordinatorOnKafka(t *testing.T) {
	testkafka.Require(t)
	broker := testkafka.Start(t, testkafka.Options{Name: "real"})
	client := func(opts ...kgo.Opt) *kgo.Client { return fakekafka.ClientAt(t, []string{broker.Bootstrap()}, opts...) }
	p := coordinatorFacts(t, client(kgo.MaxVersions(kversion.V3_7_0())))
	markerFacts(t, client)

	// This is why an old request must not be passed on (W21). kfake has no such rule.
	require.NoError(t, p.begin())
	for sequence := range int32(10) {
		require.NoError(t, p.write(sequence))
	}
	p.commit()
	require.ErrorIs(t, p.write(0), kerr.InvalidTxnState, "the old batch itself is refused")
	require.NoError(t, p.begin())
	require.ErrorIs(t, p.write(10), kerr.OutOfOrderSequenceNumber, "but so is the right one after it")
}
