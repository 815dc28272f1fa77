//go:build long

//test:part twin-release

package twin_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/twin"
)

// The twin is worth something only if it finds faults.
func TestFindsTheFaultsOfARelease(t *testing.T) {
	binary := e2e.BinaryAt(t, twin.FaultyRelease)
	faults := twin.KnownFaults()
	plot.RunParallel(len(faults), 8, func(i int) {
		t.Run(faults[i].Name, func(t *testing.T) {
			o := twin.Options{Patience: 25 * time.Second} // most of these faults are a wait without end
			// A text without a config names none that exists, so none is compared.
			o.OnlyConfig, _, _ = strings.Cut(faults[i].Text, "=")
			s := twin.OnFakes(binary.Path(t), o)
			f := s.PlayOne(t, s.MustParse(t, faults[i].History)[0]).Fault
			require.NotNil(t, f)
			require.Contains(t, f.Error(), faults[i].Text)
		})
	})
}
