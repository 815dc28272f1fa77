package trylogin

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
)

func TestOnlyAClientThatWasLetInIsDiverted(t *testing.T) {
	ts := New(&needs.Table{}, func(func(context.Context)) bool { return true })
	k := needs.Key{Need: needs.Need{Kind: needs.LogsIn, Login: needs.Login{Mechanism: "SCRAM-SHA-512", User: "app"}}, Tried: true}
	first := clients.Client{ID: "app", Host: "a"}
	second := clients.Client{ID: "app", Host: "b"}
	stranger := clients.Client{ID: "app", Host: "c"}
	require.False(t, ts.RequestDiversion(k, first, 0), "no operator has asked")

	ts.Open()
	require.True(t, ts.RequestDiversion(k, first, time.Hour))
	require.False(t, ts.RequestDiversion(k, second, time.Hour), "a round closes one connection")
	require.True(t, ts.ShouldDivert(k, first))
	require.True(t, ts.ShouldDivert(k, second), "another instance may have closed its connection")
	require.False(t, ts.ShouldDivert(k, stranger))

	require.True(t, ts.Divert(Trial{Key: k}, nil, nil, nil))
	require.False(t, ts.ShouldDivert(k, first) || ts.RequestDiversion(k, first, 0), "a login is tried once")

	ts.Open()
	require.True(t, ts.RequestDiversion(k, first, time.Hour))
	ts.Close()
	require.True(t, ts.ShouldDivert(k, first), "the end of the earlier request leaves the later one")
	ts.Close()
	require.False(t, ts.ShouldDivert(k, first))
}
