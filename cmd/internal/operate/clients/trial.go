package clients

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger/neednote"
	"github.com/lockstep-kafka/lockstep/internal/needs"
)

// trialLimit is how long the fronts wait for their clients to log in again.
const trialLimit = 15 * time.Second

// TryLogins asks every instance to try the logins of a mirror's clients at the ledger's cluster. It returns when all have a new
// answer, or their time is over.
func (s *Service) TryLogins(ctx context.Context, mirror string) error {
	ctx, cancel := context.WithTimeout(ctx, trialLimit+3*urgentPace)
	defer cancel()
	asked := time.Now()
	if err := s.o.Writer.PutNotes(ctx, neednote.TrialNote.New(neednote.TrialID, neednote.Trial{At: asked.UTC(), Mirror: mirror})); err != nil {
		return err
	}
	for needs.Untried(s.Case(mirror), asked) {
		if !backoff.Sleep(ctx, urgentPace/4) {
			break // the check names those that are left
		}
	}
	return nil
}

// followTrials acts on each request that is made while this instance runs. A newer one ends the one before.
func (s *Service) followTrials(ctx context.Context) {
	if s.o.View.WaitReady(ctx) != nil {
		return
	}
	newest := func() neednote.Trial {
		t, _ := neednote.TrialNote.Value(s.o.View, neednote.TrialID) // one that can't be read asks for nothing
		return t
	}
	end := func() {}
	defer func() { end() }()
	for last := newest(); backoff.Sleep(ctx, urgentPace); {
		// A request that is read late, as after a cut link or an import, has nobody waiting for it.
		if t := newest(); !t.At.Equal(last.At) && time.Since(t.At).Abs() < time.Minute {
			end()
			s.o.Prover.Again(t.At)
			last, end = t, s.beginTrial(ctx, t.Mirror)
		}
	}
}

func (s *Service) beginTrial(ctx context.Context, mirror string) (end func()) {
	s.o.Logger.Info("an operator has the clients' logins tried at the other cluster, which closes one connection of each user and library", "mirror", mirror)
	ctx, cancel := context.WithTimeout(ctx, trialLimit)
	var wg sync.WaitGroup
	wg.Go(func() { s.o.TryLogins(ctx, mirror) })
	return func() { cancel(); wg.Wait() }
}
