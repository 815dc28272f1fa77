//go:build !kafka && !long && !foreign && !install

package testkafka_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// ended is a test that panics with the message that would have failed it.
type ended struct{ testing.TB }

func (ended) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

func TestAForgottenTagFailsTheTest(t *testing.T) {
	defer func() { require.Contains(t, recover(), "move it to a file named *_long_test.go") }()
	testkafka.Require(ended{t})
}
