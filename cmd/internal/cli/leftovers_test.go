package cli

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// The test reads every key of the ledger, so it needs no list of the subjects that end with their topic.
func TestNothingOutlivesItsTopic(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		var offsets kadm.Offsets
		for _, topic := range []string{"t-gone", "t-stays"} {
			s.src.create(topic, 2)
			offsets.AddOffset(topic, 0, 1, -1)
		}
		require.NoError(t, s.src.adm.CommitAllOffsets(t.Context(), "readers", offsets))
		s.start()
		s.ready(2)
		s.comesTo("groups sync --mirror dc1 --all", 0, "")
		id := ledger.ID(s.dst.TopicInfo("t-gone").TopicID).String()

		// These come from a rewrite, diverged records, an import and a detach.
		dest := fakekafka.Options(t, s.dst.ListenAddrs())
		require.NoError(t, withView(t.Context(), dest, func(v *ledger.View) error {
			w, err := ledger.NewWriter(ledger.WriterOptions{Client: dest, View: v, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			defer w.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			for subject, about := range map[string]string{
				"rewrite-first":  "t-gone/0",
				"late-gained":    "t-gone/1/" + id,
				"written-back":   "t-gone/0/0/0",
				"detached-group": id + "/readers",
				"switch-report":  "t-gone", // of a mirror with the topic's name
			} {
				require.NoError(t, w.PutNotes(ctx, &ledger.Note{Subject: subject, ID: about, Value: []byte("{}")}))
			}
			return nil
		}))
		keys := func(t require.TestingT, about ...string) (found []string) {
			out, _ := s.run("ledger export")
			var x restore.Export
			require.NoError(t, json.Unmarshal([]byte(out), &x), out)
			for _, e := range x.Entries {
				if strings.Contains(e.Key, about[0]) || strings.Contains(e.Key, about[len(about)-1]) {
					found = append(found, e.Key)
				}
			}
			return found
		}
		eventually := func(f func(*assert.CollectT)) { require.EventuallyWithT(t, f, time.Minute, 200*time.Millisecond) }
		eventually(func(t *assert.CollectT) {
			assert.Subset(t, keys(t, "t-"), []string{"n//groups-copies/t-gone/0", "n//groups-sync/t-gone", "n//groups-copies/t-stays/0"})
		})

		_, err := s.src.adm.DeleteTopic(t.Context(), "t-gone")
		require.NoError(t, err)
		s.comesTo("status", 0, "t-gone")
		s.comesTo("delete --topic t-gone", 0, "")
		eventually(func(t *assert.CollectT) {
			assert.ElementsMatch(t, []string{"n//switch-report/t-gone"}, keys(t, "t-gone", id))
		})
		require.Subset(t, keys(t, "t-stays"), []string{"n//groups-copies/t-stays/0", "n//groups-sync/t-stays"})
	})
}
