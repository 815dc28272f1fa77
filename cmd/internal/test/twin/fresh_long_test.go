//go:build long

//test:part twin-kafka

package twin_test

import (
	"os"
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/twin"
)

func TestFreshHistoriesOfABinary(t *testing.T) {
	twin.OnFakes(chosenBinary(t).Path(t), twin.FromEnv(t)).RunFresh(t, 10)
}

func TestFreshHistoriesOnKafka(t *testing.T) {
	onKafka(t, chosenBinary(t), twin.FromEnv(t)).RunFresh(t, 10)
}

func chosenBinary(t *testing.T) *e2e.Binary {
	t.Helper()
	if commit := os.Getenv("TWIN_COMMIT"); commit != "" {
		return e2e.BinaryAt(t, commit)
	}
	return &today
}
