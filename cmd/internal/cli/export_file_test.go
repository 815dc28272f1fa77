package cli

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
)

// filesIn returns the contents of a folder's files, in the order of their names.
func filesIn(t testing.TB, dir string) (contents []string) {
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		require.NoError(t, err)
		contents = append(contents, string(b))
	}
	return contents
}

func TestLedgerExportIsRepeated(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		dir := t.TempDir()
		export := "ledger export --output " + filepath.Join(dir, "ledger.json")
		s.src.create("t-a", 1)
		s.start()
		s.ready(1)
		s.says(export, 0, "^Exported the ledger")
		s.src.create("t-b", 1)
		s.ready(2)
		s.says(export, 0, "^Exported the ledger[^!]*$")
		good := filesIn(t, dir)
		require.Len(t, good, 1)
		require.Contains(t, good[0], "t-b/0")

		s.says("ledger export --output "+s.path, 1, "exists and is no export")
		s.end()
		_, err := s.dst.adm.DeleteTopic(t.Context(), ledger.Topic)
		require.NoError(t, err)
		s.says(export, 1, "the ledger is missing")
		require.Equal(t, good, filesIn(t, dir))

		require.NoError(t, s.dst.CreateTopic(ledger.Topic, ledger.Partitions, map[string]string{"cleanup.policy": "compact"}))
		s.says(export, 0, `kept as \S+ledger.json.\d{8}T`)
		require.Equal(t, good, filesIn(t, dir)[1:], "an empty ledger doesn't take the place of the last good export")

		var earlier restore.Export
		require.NoError(t, json.Unmarshal([]byte(good[0]), &earlier))
		other, remembered := earlier, earlier
		other.Cluster, remembered.Remembered = "another", true
		require.Equal(t, []bool{true, false, false}, []bool{earlier.Covers(&earlier), other.Covers(&earlier), remembered.Covers(&earlier)})
	})
}

func TestRecordsAreNeverExportedOverOthers(t *testing.T) {
	dir := t.TempDir()
	export := func(topic string, err error) error {
		cmd := (&partitionFlags{}).setUpExport(&cobra.Command{SilenceErrors: true, SilenceUsage: true},
			func(_ context.Context, e *json.Encoder) error {
				if topic != "" {
					require.NoError(t, e.Encode(diverged.Line{Topic: topic}))
				}
				return err
			})
		cmd.SetOut(t.Output())
		cmd.SetArgs([]string{"--all", "--output", filepath.Join(dir, "diverged.jsonl")})
		return cmd.ExecuteContext(t.Context())
	}
	failure := errors.New("the broker has gone")
	require.ErrorIs(t, export("", failure), failure)
	require.Empty(t, filesIn(t, dir))
	for _, topic := range []string{"first", "second", "third"} {
		require.NoError(t, export(topic, nil))
	}
	require.ErrorIs(t, export("", failure), failure)
	require.ErrorContains(t, export("broken", failure), "diverged.jsonl.incomplete")
	var topics []string
	for _, content := range filesIn(t, dir) {
		topics = append(topics, strings.Split(content, `"`)[3])
	}
	require.Equal(t, []string{"third", "first", "second", "broken"}, topics)
}
