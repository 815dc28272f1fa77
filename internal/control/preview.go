package control

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Preview says what a verb would do.
type Preview struct {
	Topics     int             `json:"topics"`
	Partitions int             `json:"partitions"`
	Effects    []string        `json:"effects"`
	Command    problem.Command `json:"command"` // does the same
	// Commands are those that the effects name. Elsewhere is one for the Lockstep in front of the source, and also the last effect.
	Commands  problem.Commands `json:"commands,omitempty"`
	Elsewhere problem.Command  `json:"elsewhere,omitempty"`
	// Cuts are the partitions from which a start would take offsets.
	Cuts []Cut `json:"cuts,omitempty"`
}

// Preview describes a pause, resume, stop or start, and changes nothing. It fails if the verb would be refused.
func (s *Service) Preview(ctx context.Context, r Request) (*Preview, error) {
	if r.Verb != Pause && r.Verb != Resume && r.Verb != Stop && r.Verb != Start {
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("verb %q has no preview", r.Verb),
			Remedy: "give pause, resume, stop or start",
		}
	}
	r = s.named(r)
	found, err := s.selected(ctx, r)
	if err != nil {
		return nil, err
	}
	found = r.concerned(found)
	if err := s.allowed(r, found); err != nil {
		return nil, err
	}
	out := &Preview{Command: r.Command(r.Verb.Name())}
	topics := map[string]bool{}
	for _, p := range found {
		if stateOf(p) != goals[r.Verb] {
			topics[p.Topic] = true
			out.Partitions++
		}
	}
	out.Topics = len(topics)
	which := plural.Of(out.Partitions, "partition") + " of " + plural.Of(out.Topics, "topic")
	if r.Verb == Start {
		s.previewStart(ctx, r.Selection, found, which, out)
		return out, nil
	}
	out.Effects = map[Verb][]string{
		Pause: {
			"Lockstep stops copying " + which + ". Clients can still read what is here.", "The loss at a failover grows until you resume.",
		},
		Resume: {"Lockstep goes on copying " + which + " from where it paused."},
		Stop: {
			"Mirroring ends for " + which + ", and clients may then write here.",
			"If the source answers, Lockstep first copies all that it has, new topics included. If not, it fails over with what is here.",
			"No client is moved. What is written to the source afterwards stays there.",
			"Once clients have written here, going back without loss needs a mirror in the other direction.",
		},
	}[r.Verb]
	return out, nil
}
