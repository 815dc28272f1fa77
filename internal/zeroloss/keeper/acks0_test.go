package keeper

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func TestWritersWithoutAcksAreBoundedAndForgotten(t *testing.T) {
	var a acks0
	began, first := time.Unix(1e9, 0), zeroloss.Acks0{Client: "0", Topic: "t"}
	for n := range 2 * mostAcks0 {
		a.note(zeroloss.Acks0{Client: fmt.Sprint(n), Topic: "t"}, began)
	}
	require.Len(t, a.at(began.Add(acks0For)), mostAcks0)
	a.note(first, began.Add(time.Minute))
	require.Equal(t, []zeroloss.Acks0{first}, a.at(began.Add(acks0For+time.Second)))
	require.Empty(t, a.at(began.Add(2*acks0For)))
}
