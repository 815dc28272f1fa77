package control

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// ACLs lists the changes that a sync of a mirror's ACLs would make now.
type ACLs struct {
	Mirror  string   `json:"mirror"`
	Enabled bool     `json:"enabled"`
	DryRun  bool     `json:"dry_run"`
	Add     []string `json:"add"`
	Remove  []string `json:"remove"`
	// HeldBack are rules that wait until the topics they cover are STOPPED.
	HeldBack []string `json:"held_back"`
	InStep   int      `json:"in_step"` // rules that need nothing
	// NotUnderstood is how many rules are of kinds this release doesn't know.
	NotUnderstood int    `json:"not_understood"`
	SourceError   string `json:"source_error,omitempty"` // if set, the comparison used the source's last known rules
	// NotCopied are the source's rules whose principal the users file does not rename.
	NotCopied []string `json:"not_copied,omitempty"`
	// Gains are the rules by which users would gain a right at the destination: its ALLOW rules, and the source's DENY rules.
	Gains    []string          `json:"gains,omitempty"`
	Problems []problem.Problem `json:"problems,omitempty"` // what follows from both
}

// ACLs compares a mirror's ACLs on both clusters without changing any.
func (s *Service) ACLs(ctx context.Context, mirror string) (*ACLs, error) {
	if mirror == "" {
		return nil, &Error{Kind: BadRequest, Cause: "no mirror is named", Remedy: "name it with --mirror"}
	}
	declared := false
	for _, m := range s.Declared() {
		declared = declared || m.Name == mirror
	}
	if !declared || s.o.ACLs == nil {
		return nil, Error{Kind: NotFound, Cause: fmt.Sprintf("this instance's configuration has no mirror %q", mirror)}.Advise(
			"ask an instance that has: %s shows the mirrors", problem.Run("list"))
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	a, err := s.o.ACLs(ctx, mirror)
	if err != nil {
		return nil, &Error{
			Kind:   Unavailable,
			Cause:  fmt.Sprintf("the ACLs can't be compared: %v", err),
			Remedy: "see docs/reference/rights.md for the rights it takes",
		}
	}
	return a, nil
}
