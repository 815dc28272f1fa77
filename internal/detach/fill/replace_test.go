package fill

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

func TestH35BothCopiesMustShareASegment(t *testing.T) {
	const room = 50_000_000
	c := ask.Configs{Values: map[string]string{"compression.type": "producer", "segment.bytes": "52428800", "segment.ms": "60000"}}
	require.True(t, fitsOneSegment(c, 1<<20, 5000, room), "a young repartition topic of Kafka Streams")
	require.False(t, fitsOneSegment(c, 5<<20, 5000, room))
	require.False(t, fitsOneSegment(c, 1<<20, 60000, room))
	require.False(t, fitsOneSegment(ask.Configs{}, 1, 0, room), "its configs can't be read")
	c.Values["compression.type"] = "uncompressed"
	require.False(t, fitsOneSegment(c, 1<<20, 5000, room))
}
