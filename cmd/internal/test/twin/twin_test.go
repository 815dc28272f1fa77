package twin_test

import (
	"os"
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
)

// These tests run a binary. Those in virtual time stand in cmd/internal/test/plays.

var today e2e.Binary

func TestMain(m *testing.M) {
	awstest.Isolate()
	code := m.Run()
	today.Remove()
	os.Exit(code)
}
