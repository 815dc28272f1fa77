package control

import (
	"context"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// ACLDiff lists the changes that a sync of a mirror's ACLs would make on the destination now. The admin API returns it, so that operators
// can review the changes.
type ACLDiff struct {
	Mirror  string   `json:"mirror"`
	Enabled bool     `json:"enabled"`
	DryRun  bool     `json:"dry_run"`
	Add     []string `json:"add"`
	Remove  []string `json:"remove"`
	// HeldBack lists the ACLs whose copying is delayed until their topics are STOPPED.
	HeldBack []string `json:"held_back"`
	InSync   int      `json:"in_step"` // the number of ACLs that need no change
	// NotUnderstood is the number of ACLs of kinds that this release doesn't support.
	NotUnderstood int `json:"not_understood"`
	// If SourceError is set, the comparison has used the source's last known ACLs.
	SourceError string `json:"source_error,omitempty"`
	// NotCopied lists the source's ACLs that are not copied because the users file doesn't map their principal to a name on the
	// destination.
	NotCopied []string `json:"not_copied,omitempty"`
	// Gains lists the ACLs through which users would have more rights on the destination than on the source. Each is an ALLOW rule that
	// only the destination has, or a DENY rule of the source that has no effect on the destination.
	Gains    []string          `json:"gains,omitempty"`
	Problems []problem.Problem `json:"problems,omitempty"` // the problems that result from NotCopied and Gains
}

// ACLs compares a mirror's ACLs on both clusters without changing any.
func (s *Service) ACLs(ctx context.Context, mirror string) (*ACLDiff, error) {
	if mirror == "" {
		return nil, &Error{Kind: BadRequest, Cause: "no mirror is named", Remedy: "name it with --mirror"}
	}
	declared := false
	for _, m := range s.DeclaredMirrors() {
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
