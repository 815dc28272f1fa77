package config

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBeginAt(t *testing.T) {
	with := func(value string) string {
		return strings.Replace(good, `include: ["orders.*"]`, "include: [\"orders.*\"]\n      begin_at: "+value, 1)
	}
	require.False(t, parse(t, good).Mirrors[0].Topics.BeginAt.SkipsRecords())
	end := parse(t, with("end")).Mirrors[0].Topics.BeginAt
	require.True(t, end.SkipsRecords())
	require.Zero(t, end.Time())
	require.Equal(t, time.Date(2026, 1, 31, 7, 0, 0, 0, time.UTC),
		parse(t, with("2026-01-31T08:00:00+01:00")).Mirrors[0].Topics.BeginAt.Time())
	for _, bad := range []string{"latest", "2026-01-31", "2026-01-31T08:00:00"} {
		_, err := Parse([]byte(with(bad)))
		require.ErrorContains(t, err, "is no place to begin", bad)
	}
}
