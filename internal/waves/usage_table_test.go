package waves_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Flink's sink takes a new transactional id for each subtask and checkpoint, and by default the client id follows it.
func TestASleepingWriterIsNeverForgottenSilently(t *testing.T) {
	for _, newClients := range []bool{false, true} {
		var table waves.Table
		now := time.Now()
		table.Note(clients.Client{ID: "nightly"}, waves.Fact{Kind: waves.Writes, Name: "out"}, now)
		for checkpoint := range 6 * 60 * 2 {
			now = now.Add(30 * time.Second)
			for task := range 32 {
				c, id := clients.Client{ID: "sink"}, fmt.Sprint("sink-", task, "-", checkpoint)
				if newClients {
					c.ID = "producer-" + id
				}
				table.Note(c, waves.Fact{Kind: waves.Transacts, Name: id}, now)
			}
			if checkpoint%40 != 39 {
				continue
			}
			uses, missed := table.Uses(now, func(f waves.Fact) string { return f.Name })
			known := slices.ContainsFunc(uses, func(u waves.Use) bool { return u.ID == "nightly" })
			require.True(t, known || newClients, "ids that a client has replaced go first")
			require.Equal(t, known, missed.IsZero(), "after %d checkpoints", checkpoint)
		}
	}
}
