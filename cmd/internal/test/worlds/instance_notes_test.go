package worlds

import (
	"encoding/json"
	"log/slog"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestEveryNoteOfAKilledInstanceGoes(t *testing.T) {
	const killed = "at-" + primary
	// These kinds need a detach, a wave or a long hold. The test writes them in the name of the killed instance.
	rare := []*ledger.Note{
		{Subject: "clients", ID: killed, Value: json.RawMessage(`{"clients":[{"id":"c","host":"h"}]}`)},
		{Subject: "status-refused", ID: killed, Value: json.RawMessage(`[{"client":"c","at":"1999-01-01T00:00:00Z"}]`)},
		{Subject: "zero-loss-overdue", ID: "dc1/" + killed, Value: json.RawMessage(`[{"id":1,"at":1}]`)},
	}
	increment := &ledger.Note{Subject: "uses-new." + killed, ID: "dc1", Value: json.RawMessage(`{"clients":[]}`)}
	kinds := kindsOfInstanceNotes(t)
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		s.run(primary, "waves --watch")
		s.switchTo(primary, standby)
		s.awaitCheck(standby, primary)
		s.switchTo(standby, primary)
		time.Sleep(30 * time.Second)
		require.NoError(s, s.instances[primary].Kill())
		s.putNotes(primary, rare...)
		s.putNotes(standby, increment) // Only the second cluster's ledger has notes about waves.
		left := s.notesOf(killed)
		for _, kind := range kinds {
			isOfKind := func(subject string) bool {
				ok, _ := path.Match(kind, subject) // The kinds are valid patterns.
				return ok
			}
			require.True(s, slices.ContainsFunc(left, isOfKind), "the instance has left no note of the kind %s, only %v", kind, left)
		}

		s.startAs(world.TwoSites, primary, func(f *world.File) { f.ID = "successor" })
		time.Sleep(16 * time.Minute)
		require.Empty(s, s.notesOf(killed))
		require.Empty(s, s.ledgersWith(killed))
		require.Subset(s, s.notesOf("at-"+standby), []string{"needs", "status-report", "uses"}, "a running instance keeps its notes")
	})
}

// kindsOfInstanceNotes returns the subjects with the scope PerInstance, from the generated list of notes.
func kindsOfInstanceNotes(t *testing.T) (kinds []string) {
	list, err := os.ReadFile("../../../../docs/internals/notes.md")
	require.NoError(t, err)
	for _, row := range regexp.MustCompile("(?m)^\\| `([^`]+)` \\|.*\\| `PerInstance` \\|").FindAllSubmatch(list, -1) {
		kinds = append(kinds, string(row[1]))
	}
	require.NotEmpty(t, kinds)
	return kinds
}

func (s *twoSites) ledgerOptions(site string) ledger.ViewOptions {
	return ledger.ViewOptions{
		Client: []kgo.Opt{kgo.SeedBrokers(s.clusters[site].Addrs()...), kgo.Dialer(s.Net.Host(site, "operator").DialContext)},
		Logger: slog.New(slog.DiscardHandler),
	}
}

// notesOf returns the subjects of the notes whose key names an instance, in both ledgers.
func (s *twoSites) notesOf(instance string) (subjects []string) {
	for _, site := range []string{primary, standby} {
		v, err := ledger.ReadOnce(s.Context(), s.ledgerOptions(site))
		require.NoError(s, err)
		for n := range v.EachNote {
			if strings.Contains(n.Key(), instance) {
				subjects = append(subjects, n.Subject)
			}
		}
	}
	return subjects
}

func (s *twoSites) putNotes(site string, notes ...*ledger.Note) {
	o := s.ledgerOptions(site)
	v, end, err := ledger.Follow(s.Context(), o)
	defer end()
	require.NoError(s, err)
	w, err := ledger.NewWriter(ledger.WriterOptions{Client: o.Client, View: v})
	require.NoError(s, err)
	defer w.Close()
	require.NoError(s, w.PutNotes(s.Context(), notes...))
}
