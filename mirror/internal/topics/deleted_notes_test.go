package topics

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestANoteThatIsWrittenAfterItsTopicHasGoneIsRemoved(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		r.begun()
		require.NoError(t, r.here.CreateTopic("without-states", 1, nil))
		stays := map[string]bool{"t": true, "without-states": true, "gone": false}
		for topic := range stays {
			require.NoError(t, r.local.Writer.PutNotes(t.Context(), latenote.SeenNote.New(ledger.PartitionKey(topic, 0), latenote.Seen{})))
		}

		ctx, cancel := context.WithTimeout(t.Context(), 2*lateNotesEvery+time.Second)
		defer cancel()
		r.local.lateNotesLoop(ctx)
		for topic, want := range stays {
			require.Equal(t, want, latenote.SeenNote.Find(r.view, ledger.PartitionKey(topic, 0)) != nil, topic)
		}
	})
}
