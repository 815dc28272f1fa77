package clientcheck

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// trialLimit is how long the fronts wait for their clients to log in again, during a test of the logins at the other cluster.
const trialLimit = 15 * time.Second

// TryLogins makes every instance test the logins of a mirror's clients at s's cluster. It returns when every login has a new result, or
// after a timeout.
func (s *Service) TryLogins(ctx context.Context, mirror string) error {
	ctx, cancel := context.WithTimeout(ctx, trialLimit+3*publishInterval)
	defer cancel()
	requested := time.Now()
	trial := neednote.Trial{At: requested.UTC(), Mirror: mirror}
	if err := s.o.Writer.PutNotes(ctx, neednote.TrialNote.New(neednote.TrialID, trial)); err != nil {
		return err
	}
	for needs.AwaitsTrials(s.Input(mirror), requested) {
		if !backoff.Sleep(ctx, publishInterval/4) {
			break // The check that follows reports the logins that are still untested.
		}
	}
	return nil
}

const (
	// trialReuseTime is the minimum time before RenewLoginReports makes the instances test the logins in their users files again. It is
	// longer than the time for which `lockstep switch` retries. Otherwise each retry would restart the tests, and with many users the tests
	// would never finish.
	trialReuseTime = 3 * time.Minute
	// renewalLimit is how long RenewLoginReports waits for the instances to finish their new test logins. If the tests take longer, a
	// switch still can't rely on outdated results. An instance withdraws its earlier successes as soon as it begins new tests.
	renewalLimit = 10 * time.Second
)

// RenewLoginReports makes every instance test the credentials in its users file again, because a credential may have been revoked since its
// last test. It makes no new request if there is a recent one.
func (s *Service) RenewLoginReports(ctx context.Context, mirror string) error {
	if p := s.o.LoginChecker.Report(); p == nil || !p.Ways.Swap() {
		return nil
	}
	t := s.lastTrial()
	if age := time.Since(t.At); age > trialReuseTime || age < -renewalLimit {
		t = neednote.Trial{At: time.Now().UTC(), Mirror: mirror, FileOnly: true}
		if err := s.o.Writer.PutNotes(ctx, neednote.TrialNote.New(neednote.TrialID, t)); err != nil {
			return err
		}
	}
	for time.Since(t.At) < renewalLimit && s.Input(mirror).Seen.ProvenBefore(t.At) {
		if !backoff.Sleep(ctx, publishInterval/4) {
			return ctx.Err()
		}
	}
	return nil
}

func (s *Service) lastTrial() neednote.Trial {
	t, _ := neednote.TrialNote.Value(s.o.View, neednote.TrialID) // An unreadable note counts as no request.
	return t
}

// followTrials polls the ledger for new requests to test logins, and carries them out. Every request makes this instance test the
// credentials in its users file. Unless the request is FileOnly, the fronts also try the running clients' logins at the other cluster. If
// the fronts are still doing so for an earlier request, that work is cancelled first.
func (s *Service) followTrials(ctx context.Context) {
	if s.o.View.WaitReady(ctx) != nil {
		return
	}
	end := func() {}
	defer func() { end() }()
	for last := s.lastTrial(); backoff.Sleep(ctx, publishInterval); {
		// Ignore an old request, because nobody waits for its results any more. A request can be read late after a network outage or an
		// import of the ledger.
		if t := s.lastTrial(); !t.At.Equal(last.At) && time.Since(t.At).Abs() < time.Minute {
			s.o.LoginChecker.Recheck(t.At)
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
