//go:build stories

package e2e_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
)

func stop(ctx context.Context, t *testing.T, l *e2e.Lockstep, topic string) e2e.PartitionStatus {
	t.Helper()
	var got struct {
		Partitions []e2e.PartitionStatus `json:"partitions"`
	}
	l.Verb(ctx, &got, "stop", "--topic", topic, "--timeout", "60s")
	require.Len(t, got.Partitions, 1)
	require.Equal(t, "STOPPED", got.Partitions[0].State)
	return got.Partitions[0]
}
