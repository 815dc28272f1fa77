package verdict

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func TestJoinedReportsKeepWhatZeroLossDoesNotProtect(t *testing.T) {
	billing := zeroloss.Acks0Client{Client: "billing", Topic: "orders"}
	shop := zeroloss.Acks0Client{Client: "shop", Topic: "orders"}
	until := time.Date(2027, time.January, 7, 12, 0, 0, 0, time.UTC)
	lifted := &ZeroLoss{Acks0: []zeroloss.Acks0Client{shop}, LiftedUntil: until}
	held := &ZeroLoss{Acks0: []zeroloss.Acks0Client{billing, shop}}

	for _, joined := range []*ZeroLoss{lifted.join(held), held.join(lifted)} {
		require.Equal(t, []zeroloss.Acks0Client{billing, shop}, joined.Acks0)
		require.Equal(t, until, joined.LiftedUntil)
	}
}
