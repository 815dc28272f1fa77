package ledger

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// forgetRig has one ledger, and a Forgetter that does only what the test calls.
type forgetRig struct {
	*Forgetter
	t testing.TB
	v *View
	w *Writer
}

func withForgetter(t *testing.T, f func(*forgetRig)) {
	bubble.Test(t, func(t *bubble.T) {
		c := newFake(t)
		c.ensure()
		v := c.view(ViewOptions{})
		require.NoError(t, v.WaitReady(c.ctx()))
		w := c.writer(v)
		f(&forgetRig{Forgetter: NewForgetter("self", slog.New(slog.DiscardHandler), w), t: t, v: v, w: w})
	})
}

// process returns the registrar of a process that has renewed its entry once.
func (r *forgetRig) process(id string, p *Promise, mirrors map[string]map[string]string) *Registrar {
	reg := NewRegistrar(RegistrarOptions{ID: id, View: r.v, Writer: r.w, Promise: p, Mirrors: mirrors})
	require.NoError(r.t, r.renew(reg))
	return reg
}

func (r *forgetRig) renew(reg *Registrar) error {
	require.NoError(r.t, reg.renew(r.t.Context()))
	// The processes share a View with the Forgetter, which must not expire with their leases.
	r.v.ServeUntil(time.Now().Add(time.Hour))
	return reg.pause(r.t.Context(), time.Second)
}

func (r *forgetRig) ids() (ids []string) {
	_, err := r.v.Sync(r.t.Context(), time.Now())
	require.NoError(r.t, err)
	for _, i := range r.v.Instances() {
		ids = append(ids, i.ID)
	}
	return ids
}

func TestW48OnlyAnInstanceThatHasPromisedIsForgotten(t *testing.T) {
	withForgetter(t, func(r *forgetRig) {
		promise := NewPromise(true)
		r.process("earlier release", nil, nil)
		r.process("of two sites", NewPromise(false), WithSite(nil, "a"))
		r.process("downgraded", NewPromise(false), nil)
		r.process("downgraded", nil, nil)
		r.process("promised", promise, nil)
		require.NoError(r.t, r.w.PutSwitchAck(r.t.Context(), "m", "promised", SwitchAck{Front: true}))
		require.True(r.t, promise.MayServe())

		ctx, cancel := context.WithCancel(r.t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { _ = r.Run(ctx) }) // Run returns no error.

		time.Sleep(timing.ServeUnheard)
		require.False(r.t, promise.MayServe())
		require.Contains(r.t, r.ids(), "promised")
		time.Sleep(timing.ForgetAfter)
		require.Equal(r.t, []string{"downgraded", "earlier release", "of two sites"}, r.ids())
		require.Empty(r.t, r.v.SwitchAcks("m"))
		require.Empty(r.t, r.v.FrontsInTerm())
	})
}

func TestW48AnInstanceThatRenewsBeforeItsRemovalStays(t *testing.T) {
	withForgetter(t, func(r *forgetRig) {
		promise := NewPromise(true)
		x := r.process("x", promise, nil)
		time.Sleep(timing.ForgetAfter)
		silent := r.sight("x")
		require.NoError(r.t, r.renew(x))
		require.NoError(r.t, r.forget(r.t.Context(), "x", silent))
		require.Equal(r.t, []string{"x"}, r.ids())

		require.NoError(r.t, r.renew(x))
		require.True(r.t, promise.MayServe())
		require.Equal(r.t, []string{"x"}, r.v.FrontsInTerm(), "it has taken a new term")
	})
}

func TestW48AnInstanceThatRenewsAfterItsRemovalStartsOver(t *testing.T) {
	withForgetter(t, func(r *forgetRig) {
		promise := NewPromise(true)
		x := r.process("x", promise, nil)
		time.Sleep(timing.ForgetAfter)
		require.NoError(r.t, r.forget(r.t.Context(), "x", r.sight("x")))
		require.Empty(r.t, r.ids())
		for range 2 {
			require.ErrorIs(r.t, r.renew(x), ErrForgotten)
			require.False(r.t, promise.MayServe())
		}
		require.ErrorIs(r.t, x.Run(r.t.Context()), ErrForgotten)
		require.Equal(r.t, []string{"x"}, r.ids(), "it can be forgotten again if it dies now")
	})
}

// The ledger that has the instance's term may have forgotten it, so its first renewal in the other ledger proves nothing.
func TestW48AFirstRenewalEndsNoSilence(t *testing.T) {
	withForgetter(t, func(r *forgetRig) {
		promise := NewPromise(true)
		promise.begin(time.Now())
		time.Sleep(timing.ServeUnheard)
		require.ErrorIs(r.t, r.renew(NewRegistrar(RegistrarOptions{ID: "x", View: r.v, Writer: r.w, Promise: promise})), ErrForgotten)
	})
}

func TestW48ALateRemovalLeavesTheTermOfTheNextProcess(t *testing.T) {
	withForgetter(t, func(r *forgetRig) {
		r.process("x", NewPromise(true), nil)
		silent := r.sight("x")
		next := r.process("x", NewPromise(true), nil)
		require.Len(r.t, r.v.termsOf("x"), 1, "a process removes its predecessor's term")

		require.NoError(r.t, r.w.PutNotes(r.t.Context(), silent.terms[0][0].Tombstone()))
		require.NoError(r.t, r.w.deleteEntries(r.t.Context(), "x"))
		require.Empty(r.t, r.ids())
		require.Equal(r.t, []string{"x"}, r.v.FrontsInTerm())
		require.True(r.t, next.terms.entryRemoved())

		exported, err := r.v.Entries()
		require.NoError(r.t, err)
		require.Empty(r.t, exported)
	})
}
