package topics

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAFrontOutlastsItsRestart(t *testing.T) {
	var k knownFronts
	now := time.Now()
	require.False(t, k.has("m", false, now), "it never had one")
	require.True(t, k.has("m", true, now))
	now = now.Add(time.Hour) // the source was down
	require.True(t, k.has("m", false, now))
	require.True(t, k.has("m", false, now.Add(frontReturns/2)))
	require.False(t, k.has("m", false, now.Add(frontReturns)))
	require.False(t, k.has("other", false, now))
}
