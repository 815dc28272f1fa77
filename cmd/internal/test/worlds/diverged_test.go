package worlds

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
)

// A record counts as diverged or late only with evidence that the cluster in use lacks it.

// stray writes a record directly at the primary's brokers.
func (s *twoSites) stray(value string) {
	s.Helper()
	cl := s.Client(s.Net.Host(primary, "stray"), s.clusters[primary].Addr(0))
	defer cl.Close()
	require.NoError(s, cl.ProduceSync(s.Context(), &kgo.Record{Topic: "t", Value: []byte(value)}).FirstErr())
}

func TestDivergedWaitsForTheMirrorBack(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.run(primary, "switch --to standby")
		require.Contains(s, s.run(primary, "diverged export --all --output none.jsonl"), "Exported 0 records")
		require.Contains(s, s.run(primary, "describe --topic t"), "MIRRORING")
	})
}

// Only the instances next to a cluster mirror into it.
func TestDivergedNamesWhatNoMirrorHasCompared(t *testing.T) {
	for _, earlier := range [][]string{nil, {standby, primary}} {
		t.Run(fmt.Sprint("after the switches ", earlier), func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				s.begin()
				for _, to := range earlier {
					s.switchTo(standby, to)
					s.awaitCheck(standby, otherSite(to))
				}
				s.run(standby, "switch --to standby")
				require.NoError(s, s.instances[primary].Kill())
				for _, line := range []string{"diverged list", "diverged export --all --output none.jsonl"} {
					said, code := s.try(standby, line)
					require.Equal(s, 1, code, said)
					require.Contains(s, said, "partition t-0 can't be judged")
					require.NotContains(s, said, "hides no diverged")
				}
				s.start(primary)
				s.awaitCheck(standby, primary)
				s.stray("past the front")
				require.Contains(s, s.run(standby, "diverged export --all --output diverged.jsonl"), "Exported 1 record")
			})
		})
	}
}

// Earlier releases took the records of a log that the mirror back had not taken over yet for strays.
func TestAnImportSkipsWhatTheClusterHas(t *testing.T) {
	for _, switches := range [][]string{{standby}, {standby, primary}} {
		t.Run(fmt.Sprint("after the switches ", switches), func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				clients := s.begin()
				for _, to := range switches {
					s.switchTo(standby, to)
					s.awaitCheck(standby, otherSite(to))
					s.write(clients[to], "after the switch to "+to)
				}
				var lines []diverged.Line
				for offset, r := range s.clusters[primary].Stored("t", 0)[:2] {
					wrong := diverged.Record{
						Offset:    int64(offset),
						Epoch:     -1,
						Timestamp: r.Timestamp.UnixMilli(),
						Value:     r.Value,
						Origin:    diverged.Direct,
					}
					lines = append(lines, diverged.Line{Topic: "t", Record: wrong})
				}
				stray := lines[1]
				stray.Value = []byte("a true stray at the same offset")
				stray.Timestamp++
				file := filepath.Join(s.dir, "wrong.jsonl")
				var text []byte
				for _, l := range append(lines, stray) {
					line, err := json.Marshal(l)
					require.NoError(s, err)
					text = append(append(text, line...), '\n')
				}
				require.NoError(s, os.WriteFile(file, text, 0o600))

				said := s.run(standby, "diverged import --all --input "+file)
				require.Contains(s, said, "Imported 1 record.")
				require.Contains(s, said, "Skipped 2 records that the cluster already has")
				s.written = append(s.written, string(stray.Value))
				require.Equal(s, s.written, s.read(standby))
			})
		})
	}
}

func TestNoRecordIsLateOnTheClusterInUse(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		s.run(standby, "switch --to standby --lost")
		s.run(primary, "switch --to primary --lost")
		s.write(clients[primary], "an ordinary record")
		said, code := s.try(primary, "late export --all --cluster standby")
		require.Equal(s, 1, code, said)
		require.Contains(s, said, "the clients use cluster primary")
		require.NotContains(s, said, `"origin"`)
	})
}
