package topics

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// While one search confirms a deletion with the brokers, a sync removes the note about an earlier topic of the same name.
func TestACopyIsHiddenAlthoughItsNoteChangesDuringTheSearch(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		var logged strings.Builder
		r.log = slog.New(slog.NewTextHandler(&logged, nil))
		r.o.UndoFor = time.Hour
		id := ledger.ID(r.begun().Source.ID)
		earlier := ledgerStateOf(r.view, "t").NewDeletion(deletenote.Ended)
		earlier.LocalID = ledger.ID{1}
		earlier.SourceID = ledger.ID{2}
		require.NoError(t, earlier.Put(t.Context(), r.local.Writer))
		_, err := r.src.DeleteTopic(t.Context(), "t")
		require.NoError(t, err)
		require.NoError(t, r.local.Writer.PutNotes(t.Context(), deletenote.TopicDeleteNote("t", id, time.Now())))
		snapshot := r.looked()
		r.there.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
			r.there.DropControl()
			assert.NoError(t, deletenote.Clear(t.Context(), r.view, r.local.Writer, "t"))
			return nil, nil, false
		})

		require.False(t, r.syncDeletions(t.Context(), snapshot))
		require.True(t, deletenote.IsHidden(r.view, "t"))
		require.Contains(t, logged.String(), "its copy is hidden")
		require.NotContains(t, logged.String(), "level=WARN")
	})
}
