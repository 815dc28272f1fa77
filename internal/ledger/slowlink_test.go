package ledger

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

func TestALedgerIsReadOverASlowLink(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := newFake(t)
		c.ensure()
		value := make([]byte, 600_000)
		_, _ = rand.Read(value)
		c.put(0, "bulk", value)
		t.Net.SetLink(simnet.Anywhere, "far", simnet.Link{Rate: 20_000})
		ctx, cancel := transit.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		began := time.Now()
		_, err := ReadOnce(ctx, ViewOptions{Client: brokerlogin.Options(t.Net.Host("far", "reader"), c.seed, brokerlogin.Security{})})
		require.NoError(t, err)
		require.Greater(t, time.Since(began), 30*time.Second)
	})
}
