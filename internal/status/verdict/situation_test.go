package verdict

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func TestOnlyAFirstCopyThatGetsOnIsCopying(t *testing.T) {
	for name, c := range map[string]struct {
		want   Situation
		change func(*world)
	}{
		"it gets on":         {IsCopying, func(*world) {}},
		"it stands still":    {IsNotReady, func(w *world) { w.b.Partitions[1].Still = StallAfter }},
		"no checkpoints":     {IsNotReady, func(w *world) { w.after = func(*Facts) {} }},
		"another one lags":   {IsNotReady, func(w *world) { w.a.Partitions[0].Safe = ago(40) }},
		"something is amiss": {IsNotReady, func(w *world) { w.a.Partitions[0].Direct = ago(1) }},
	} {
		w := newWorld()
		r := &w.b.Partitions[1]
		r.Safe = time.Time{}
		r.Entry.Checkpoint = nil
		r.Pace = 100
		w.after = func(f *Facts) { f.Mirrors[0].Progressing = true }
		c.change(w)
		got := Judge(w.facts())
		require.Equal(t, c.want, got.Situation, name)
		require.Equal(t, NotNow, got.State, name)
	}
}

func TestRefusedClientsAreInTheHeadline(t *testing.T) {
	refused := problem.Problem{Kind: needs.KindRefused, Blocks: true, Title: "2 clients refused"}
	for _, c := range []struct {
		headline string
		SiteFacts
	}{
		{"Moved to b", SiteFacts{Moved: true, Read: true}},
		{"Failed over to b", SiteFacts{FailedOver: true}},
		{"Failed over to b", SiteFacts{FailedOver: true, Read: true, ToAwaitsFailback: true}},
	} {
		c.From = "b"
		c.To = "a"
		c.FromHasClients = true
		c.FromReadable = true
		judge := func(troubles ...problem.Problem) *Result {
			f := newWorld().facts()
			f.LedgerFresh, c.Troubles = c.Read, troubles
			res := Judge(f)
			res.ApplySites(&c.SiteFacts)
			return res
		}
		require.Equal(t, c.headline, judge().Headline)
		require.False(t, judge().Serious)
		got := judge(refused)
		require.Regexp(t, "^"+c.headline+", with a serious problem: 2 clients refused; ", got.Text)
		require.True(t, got.Serious)
		require.Equal(t, NotNow, got.State)
		require.Equal(t, Step{Text: mendFirst}, got.Next)
		require.Equal(t, refused, got.Troubles[0])
	}
}

func TestRefusedClientsAreNotSentToABrokenCopy(t *testing.T) {
	w := newWorld()
	w.a.Partitions[0].Direct = ago(1)
	got := Judge(w.facts())
	got.ApplySites(&SiteFacts{
		From:           "a",
		To:             "b",
		FromHasClients: true,
		Read:           true,
		FromReadable:   true,
		Troubles:       []problem.Problem{{Kind: needs.KindRefused, Blocks: true}},
	})
	require.Regexp(t, "^Clients are refused: .*; also 1 partition written to past the proxy$", got.Text)
	require.Equal(t, Step{Text: mendFirst}, got.Next)
}

// The command line refuses --source-lost beside --to.
func TestAdviceSaysOnlyOnceThatAClusterIsLost(t *testing.T) {
	f := newWorld().facts()
	f.LedgerFresh = false
	f.LedgerRead = ago(600)
	got := Judge(f)
	got.ApplySites(&SiteFacts{From: "a", To: "b", FromHasClients: true, FromReadable: true, FromLedgerReplaced: true, WavesElsewhere: true})
	require.Equal(t, problem.Run("switch --to a --lost"), got.Command)
}

func TestASilentClusterIsGoneBeforeTheMirrorIsSure(t *testing.T) {
	for ledgerSilent, want := range map[bool]Situation{true: IsGone, false: IsNotReady} {
		w := newWorld()
		silence(&w.a, &w.b)
		w.a.Away, w.b.Away = "", ""
		got := Judge(w.facts())
		got.ApplySites(&SiteFacts{From: "a", To: "b", FromHasClients: true, Read: true, FromSilent: ledgerSilent})
		require.Equal(t, want, got.Situation)
		require.Equal(t, NotNow, got.State)
		require.Nil(t, got.Command, "scripts get the command only with the state")
	}
}
