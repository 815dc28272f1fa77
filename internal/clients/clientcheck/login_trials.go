package clientcheck

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// trialLimit is how long the fronts wait for their clients to log in again.
const trialLimit = 15 * time.Second

// TryLogins asks every instance to try the logins of a mirror's clients at the ledger's cluster. It returns when all have a new
// answer, or their time is over.
func (s *Service) TryLogins(ctx context.Context, mirror string) error {
	ctx, cancel := context.WithTimeout(ctx, trialLimit+3*urgentPace)
	defer cancel()
	asked := time.Now()
	trial := neednote.Trial{At: asked.UTC(), Mirror: mirror}
	if err := s.o.Writer.PutNotes(ctx, neednote.TrialNote.New(neednote.TrialID, trial)); err != nil {
		return err
	}
	for needs.Untried(s.Case(mirror), asked) {
		if !backoff.Sleep(ctx, urgentPace/4) {
			break // the check names those that are left
		}
	}
	return nil
}

const (
	// freshFor outlasts the time for which `lockstep switch` repeats a request. The trials of many users would otherwise never end.
	freshFor = 3 * time.Minute
	// renewalLimit may be shorter than the trials, because an instance that has begun them withholds its earlier successes.
	renewalLimit = 10 * time.Second
)

// RenewProofs has every instance try its users file, unless that was asked for lately. A key may have been revoked since its last trial.
func (s *Service) RenewProofs(ctx context.Context, mirror string) error {
	if p := s.o.Prover.Proof(); p == nil || !p.Ways.Swap() {
		return nil
	}
	t := s.lastTrial()
	if age := time.Since(t.At); age > freshFor || age < -renewalLimit {
		t = neednote.Trial{At: time.Now().UTC(), Mirror: mirror, FileOnly: true}
		if err := s.o.Writer.PutNotes(ctx, neednote.TrialNote.New(neednote.TrialID, t)); err != nil {
			return err
		}
	}
	for time.Since(t.At) < renewalLimit && s.Case(mirror).Seen.ProvenBefore(t.At) {
		if !backoff.Sleep(ctx, urgentPace/4) {
			return ctx.Err()
		}
	}
	return nil
}

func (s *Service) lastTrial() neednote.Trial {
	t, _ := neednote.TrialNote.Value(s.o.View, neednote.TrialID) // one that can't be read asks for nothing
	return t
}

// followTrials acts on each request that is made while this instance runs. A newer one ends the one before.
func (s *Service) followTrials(ctx context.Context) {
	if s.o.View.WaitReady(ctx) != nil {
		return
	}
	end := func() {}
	defer func() { end() }()
	for last := s.lastTrial(); backoff.Sleep(ctx, urgentPace); {
		// A request that is read late, as after a cut link or an import, has nobody waiting for it.
		if t := s.lastTrial(); !t.At.Equal(last.At) && time.Since(t.At).Abs() < time.Minute {
			s.o.Prover.Again(t.At)
			last = t
			if !t.FileOnly {
				end()
				end = s.beginTrial(ctx, t.Mirror)
			}
		}
	}
}

func (s *Service) beginTrial(ctx context.Context, mirror string) (end func()) {
	s.o.Logger.Info("an operator has the clients' logins tried at the other cluster, which closes one connection of each user and library",
		"mirror", mirror)
	ctx, cancel := context.WithTimeout(ctx, trialLimit)
	var wg sync.WaitGroup
	wg.Go(func() { s.o.TryLogins(ctx, mirror) })
	return func() {
		cancel()
		wg.Wait()
	}
}
