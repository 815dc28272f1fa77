// Package clientcheck keeps the answer current to whether the fronts' clients would work on a cluster, and whether they do once they
// are there. Package needs has the rules.
//
// It asks no cluster. The gates of a switch read what both offer every few seconds, and leave that here. instance_notes.go exchanges the
// fronts' tables with the other instances, and login_trials.go has them try the logins.
package clientcheck

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/usercheck"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// Options configures a [Service]. All fields but Prover are required.
type Options struct {
	ID      string     // of this instance
	Side    epoch.Side // of the ledger's cluster, for the fronts
	View    *ledger.View
	Writer  *ledger.Writer
	Table   *needs.Table
	Prover  *usercheck.Prover
	Fronts  bool // this instance has any
	Mirrors func() map[string]*switchover.Mirror
	Census  func() clientnote.Census
	// TryLogins must return when ctx ends.
	TryLogins func(ctx context.Context, mirror string)
	Logger    *slog.Logger
}

// Service judges for the cluster of one ledger. It is safe for concurrent use.
type Service struct {
	o Options

	mu       sync.Mutex
	offers   map[string]needs.Offers // by mirror
	judged   time.Time               // of the next two
	all      needs.Seen
	troubles map[judgement]judged
}

// judged is what the verdict takes from a judgement.
type judged struct {
	troubles []problem.Problem
	unknowns []string
}

type judgement struct {
	mirror string
	here   bool
}

// New starts no goroutine.
func New(o Options) *Service { return &Service{o: o, offers: map[string]needs.Offers{}} }

func (s *Service) seen(now time.Time) needs.Seen {
	own := s.o.Table.Seen(now)
	if s.o.Fronts {
		own.Proofs = []needs.Proof{s.o.Prover.Proof().Of(s.o.ID)}
	}
	return needs.Merge(own, neednote.Read(s.o.View, s.o.ID, now))
}

// Case returns what is known now of a mirror's clients, with the offers that were read last.
func (s *Service) Case(mirror string) needs.Case {
	now := time.Now()
	all := s.seen(now)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.caseOf(mirror, all, now)
}

// caseOf needs mu.
func (s *Service) caseOf(mirror string, all needs.Seen, now time.Time) needs.Case {
	mirrors := s.o.Mirrors()
	c := needs.Case{
		Now: now, Mirror: mirror, To: s.o.Side, Silent: s.o.View.SilentAt(),
		Offers: s.offers[mirror], Copied: func(topic string) bool {
			for _, m := range mirrors {
				if m.TopicOfAnyWave(topic) {
					return true
				}
			}
			return false
		},
	}
	if m := mirrors[mirror]; m != nil {
		c.Seen = all.Of(mirror, m.Waves)
	}
	s.o.Prover.Describe(&c)
	return c
}

// Keep takes what the gates have read.
func (s *Service) Keep(mirror string, o needs.Offers) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.offers[mirror] = o
	delete(s.troubles, judgement{mirror, false})
}

// judgeEach is how long a judgement lasts for each row that it has cost.
const judgeEach = time.Millisecond

// Troubles returns a mirror's findings for the verdict. It does not block.
func (s *Service) Troubles(mirror string) []problem.Problem { return s.judge(mirror).troubles }

// Unknowns returns what could stop a mirror's clients if they came to the ledger's cluster. It does not block.
func (s *Service) Unknowns(mirror string) []string { return s.judge(mirror).unknowns }

func (s *Service) judge(mirror string) judged {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	where := s.o.View.ClientLocation(mirror)
	if now.Sub(s.judged) >= judgeEach*time.Duration(len(s.all.Rows)) {
		s.all = s.seen(now)
		s.judged = now
		s.troubles = map[judgement]judged{}
	}
	k := judgement{mirror, where.OnThisCluster}
	if _, known := s.troubles[k]; !known {
		c := s.caseOf(mirror, s.all, now)
		c.Source.Keeping = nil // only a check shows what all topics' configs would be compared for
		if where.OnThisCluster {
			s.troubles[k] = judged{troubles: needs.Troubles(needs.Arrived(c, where.Since), now)}
		} else {
			found := needs.Judge(c)
			s.troubles[k] = judged{append(needs.Troubles(found, now), warnings(c.Gains)...), needs.Unknowns(c, found)}
		}
	}
	return s.troubles[k]
}

// Gains returns what users would gain on the ledger's cluster, by the last check that could compare the ACLs. It does not block.
func (s *Service) Gains(mirror string) []problem.Problem {
	s.mu.Lock()
	defer s.mu.Unlock()
	return warnings(s.offers[mirror].Gains)
}

// warnings is for gains. They forbid a planned switch, but a failover is still better than none.
func warnings(gains []problem.Problem) []problem.Problem {
	gains = slices.Clone(gains)
	for i := range gains {
		gains[i].Blocks = false
	}
	return gains
}

// Alone returns the findings of an instance that has no front, but swaps logins or has ports of its own.
func (s *Service) Alone() (found verdict.Findings) {
	now := time.Now()
	p := s.o.Prover.Proof()
	if p != nil && !s.o.Fronts {
		for _, t := range needs.Troubles(needs.Alone(p.Of(s.o.ID), now), now) {
			found.Add("", "", t)
		}
	}
	return found
}

// Arrival says how the clients fare that have moved to the ledger's cluster since a time.
func (s *Service) Arrival(mirror string, since time.Time) (refused []problem.Problem, awaited int) {
	c := s.Case(mirror)
	for _, f := range needs.Arrived(c, since) {
		if f.Kind == needs.KindRefused {
			refused = append(refused, f.Problem)
		}
	}
	return refused, needs.Awaited(c, since)
}
