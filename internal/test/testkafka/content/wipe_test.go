package content_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

func TestWipe(t *testing.T) {
	c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "orders", ledger.Topic))
	adm, err := kadm.NewOptClient(kgo.SeedBrokers(c.ListenAddrs()...))
	require.NoError(t, err)
	defer adm.Close()
	var at kadm.Offsets
	at.AddOffset("orders", 0, 0, -1)
	require.NoError(t, adm.CommitAllOffsets(t.Context(), "billing", at))

	require.NoError(t, content.Wipe(t.Context(), c.ListenAddrs()[0]))
	groups, err := adm.ListGroups(t.Context())
	require.NoError(t, err)
	require.Empty(t, groups)
	for _, topic := range []string{"orders", ledger.Topic} {
		require.NoError(t, c.CreateTopic(topic, 1, nil), "its name is free")
	}
}
