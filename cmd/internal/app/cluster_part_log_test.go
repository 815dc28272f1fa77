package app

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func TestTheLogOfAHalfNamesItsClusters(t *testing.T) {
	var out strings.Builder
	log := directionLogger(slog.New(throttleWarnings(slog.NewTextHandler(&out, nil))), "old", "new").With("mirror", "m")
	for range 2 {
		log.Warn("the ledger was lost", "command", problem.Run("ledger rebuild"),
			"err", fmt.Errorf("correct source.bootstrap: %w", kconn.ErrRefused))
	}
	require.Contains(t, out.String(),
		"source=old destination=new mirror=m command=\"lockstep ledger rebuild --cluster new\" err=\"correct cluster old's bootstrap")
	require.Equal(t, 1, strings.Count(out.String(), "\n"), "a lasting cause is still logged once")
}
