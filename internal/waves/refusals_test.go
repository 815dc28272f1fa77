package waves

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTheLatestRefusalsOfEachWaveAreKept(t *testing.T) {
	now := time.Unix(1e9, 0)
	refusal := func(wave, client string, ago time.Duration) Refusal {
		return Refusal{Wave: wave, Client: client, At: now.Add(-ago)}
	}
	var one Refusals
	one.Add(refusal("billing", "gone", Recent))
	one.Add(refusal("billing", "nightly", 8*time.Hour))
	for i := 1000; i > 0; i-- {
		one.Add(refusal("dc1", fmt.Sprint("job-", i), time.Duration(i)*time.Second))
	}
	require.Len(t, one.All(), 2+MaxRefusals, "many ids in one wave push out nothing of another")

	other := []Refusal{refusal("dc1", "job-3", 0)}
	require.Equal(t, []Refusal{
		other[0], refusal("dc1", "job-1", time.Second), refusal("dc1", "job-2", 2*time.Second), refusal("dc1", "job-4", 4*time.Second),
		refusal("dc1", "job-5", 5*time.Second), refusal("billing", "nightly", 8*time.Hour),
	}, Latest(now, one.All(), other))
}
