package enforcer

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func TestWritersWithoutAcksAreBoundedAndForgotten(t *testing.T) {
	var a acks0Tracker
	began, first := time.Unix(1e9, 0), zeroloss.Acks0Client{Client: "0", Topic: "t"}
	for n := range 2 * maxAcks0Clients {
		a.add(zeroloss.Acks0Client{Client: fmt.Sprint(n), Topic: "t"}, began)
	}
	require.Len(t, a.recent(began.Add(acks0Retention)), maxAcks0Clients)
	a.add(first, began.Add(time.Minute))
	require.Equal(t, []zeroloss.Acks0Client{first}, a.recent(began.Add(acks0Retention+time.Second)))
	require.Empty(t, a.recent(began.Add(2*acks0Retention)))
}
