package virtual

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// loggingExchange is a fakeExchange whose log can be read.
type loggingExchange struct {
	fakeExchange
	lines strings.Builder
}

func (x *loggingExchange) Log() *slog.Logger { return slog.New(slog.NewTextHandler(&x.lines, nil)) }

// After each switch, every producer first writes to the brokers that were its leaders on the other cluster.
func TestOnlyARefusalThatLastsIsAWarning(t *testing.T) {
	for code, level := range map[int16]string{retryLater: "level=INFO", kerr.PolicyViolation.Code: "level=WARN"} {
		var x loggingExchange
		new(refusalLog).log(&x, time.Now(), partkey.Of("orders", 0), code, "a reason")
		require.Contains(t, x.lines.String(), level)
		require.Contains(t, x.lines.String(), `why="a reason"`)
	}
}
