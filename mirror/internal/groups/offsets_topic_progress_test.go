package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestALateFeedVouchesForNothing(t *testing.T) {
	asked := time.Now()
	p := feedProgress{next: map[int32]int64{0: 9, 1: 4}, ends: map[int32]int64{0: 7, 1: 5}, endsReadAt: asked}
	require.Zero(t, p.advance())
	p.next[1]++
	require.Equal(t, asked, p.advance())
	p.endsReadAt = asked.Add(time.Second)
	require.Equal(t, asked, p.advance(), "the source has not told the next ends")
}
