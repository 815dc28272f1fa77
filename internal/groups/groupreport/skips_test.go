package groupreport

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestSkipsComeFromTheStoredError(t *testing.T) {
	for text, want := range map[string]int64{
		"":                       0,
		"would skip 1 record":    1,
		"would skip 980 records": 980,
		"would miss 5 records":   0,
		"would skip many":        0,
	} {
		stored := ReportNote.New("t/0", Report{Behind: []UnsyncedOffset{{Group: "g", Error: text}}})
		read, err := ReportNote.Read(stored)
		require.NoError(t, err)
		require.Equal(t, want, read.Behind[0].Skips, text)
		require.Equal(t, stored.Value, ReportNote.New("t/0", *read).Value)
	}
	_, err := ReportNote.Read(&ledger.Note{Value: []byte(`{"behind":[{"group":"g","later":1}]}`)})
	require.ErrorContains(t, err, `unknown field "later"`)
}
