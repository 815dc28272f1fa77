//go:build long

//test:part apps

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The check of the producers' topics rests on what their drivers report. So it is tried on the real drivers: it finds nothing at first,
// and then exactly the record that is written again, and the record that is deleted behind Lockstep's back.
func TestApplicationsJudgeFindsPlantedRecords(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	s := newAppsSite(ctx, t, &binary)
	s.startProducers(ctx)
	s.feedAndWatch()
	s.rest(ctx)
	require.Empty(t, s.troubles())
	for _, name := range appProducers() {
		require.Empty(t, s.surplus(ctx, name), name)

		again := &kgo.Record{Topic: "app." + name, Partition: 1, Value: []byte("1")}
		require.NoError(t, s.cl.ProduceSync(ctx, again).FirstErr())
		require.Equal(t, map[string]int{"1": 1}, s.surplus(ctx, name), name)

		var start kadm.Offsets
		start.AddOffset("app."+name, 0, 1, -1) // the first record of partition 0 is one of the two of transaction 0
		deleted, err := adminOf(t, s.old).DeleteRecords(ctx, start)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		require.Equal(t, map[string]int{"0": -1, "1": 1}, s.surplus(ctx, name), name)
	}
}
