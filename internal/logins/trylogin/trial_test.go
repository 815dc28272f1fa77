package trylogin

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestAnotherPortMayDemandSASL(t *testing.T) {
	for want, opts := range map[string][]kfake.Opt{"^$": nil, "demand SASL": {kfake.EnableSASL()}} {
		trial := Trial{
			OwnPort:   true,
			Bootstrap: fakekafka.Start(t, opts...).ListenAddrs(),
			TLS:       func() (func(string) *tls.Config, error) { return nil, nil },
		}
		refusal, known := trial.repeat(t.Context(), nil)
		require.True(t, known)
		require.Regexp(t, want, refusal)
	}
}
