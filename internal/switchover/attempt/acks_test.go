package attempt

import (
	"context"
	"encoding/json"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

const throttledClient = `a broker throttles client "backfill"`

func (i *instance) checked() *switchover.Check {
	c, err := i.service.checkRoute(i.r.t.Context(), url.Values{"mirror": {testMirror}})
	require.NoError(i.r.t, err)
	return c
}

func TestAThrottledClientOfAnotherInstanceIsNamed(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.holdUp(throttledClient)
		r.eventually("the check says no", func() bool { return !r.owner.checked().Ready })
		c := r.owner.checked()
		require.Equal(t, "Ready to switch: no, because "+throttledClient, c.Verdict)
		require.True(t, c.RefusedTransiently(false), "a switch waits for its end")

		r.other.holdUp("")
		r.eventually("the check says yes", func() bool { return r.owner.checked().Ready })
		r.other.onFence(func(ctx context.Context) error { r.other.holdUp(throttledClient); return hang(ctx) })
		report := r.owner.switches(switchover.Request{MaxPauseMillis: 5000}, switchover.GivenUp)
		require.Contains(t, report.Why, throttledClient+"; "+slowWritesRemedy)
		require.NotContains(t, report.Why, "instance other")
		require.NotNil(t, report.Clients, "the front has taken part in the decision")

		r.other.onFence(nil)
		r.other.holdUp("")
		r.settled(epoch.SideSource)
		r.owner.switches(switchover.Request{}, switchover.Switched)
	})
}

func TestAYesEndsWithTheLeaseOfAnInstance(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.eventually("the check says yes", func() bool { return r.owner.checked().Ready })
		require.Contains(t, r.owner.checked().Verdict, "Ready to switch: yes, to the destination. ")
		r.other.link.cut.Store(true)
		time.Sleep(time.Second)
		lease := r.owner.View.Instance("other").Lease
		time.Sleep(time.Until(lease) - time.Second)
		require.True(t, r.owner.checked().Ready)
		time.Sleep(time.Until(lease))
		c, _ := r.owner.lastCheck(testMirror)
		require.Contains(t, c.Verdict, "no, because instance other is silent")
	})
}

func TestInstancesOfTwoReleasesAreNamed(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = ledger.NewRegistrar(ledger.RegistrarOptions{
				ID:      "older",
				Version: "lockstep 0.3",
				View:    r.other.View,
				Writer:  r.other.Writer,
				Logger:  r.other.Logger,
			}).Run(ctx)
		}()
		defer func() { cancel(); <-ended }()
		r.eventually("it is known", func() bool { return r.owner.View.Instance("older") != nil })
		g := r.owner.instancesGate(testMirror, false)
		require.Equal(t, switchover.Warning, g.Level, g.Text)
		require.Contains(t, g.Text, "different releases")
	})
}

// A late removal of a forgotten process's entries may hit those of the next process. Only that process's term is then left.
func TestW48ASwitchWaitsForAFrontOfWhichOnlyTheTermIsLeft(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		term := &ledger.Note{Subject: "term.1", ID: ledger.InstanceKey("third"), Value: json.RawMessage(`{"front":true}`)}
		require.NoError(t, r.owner.Writer.PutNotes(t.Context(), term))
		require.Contains(t, r.owner.switches(switchover.Request{Force: true}, switchover.Refused).Why, "instance third is silent")
		require.NoError(t, r.owner.Writer.DeleteInstance(t.Context(), "third"))
		r.eventually("the check says yes", func() bool { return r.owner.checked().Ready })
	})
}
