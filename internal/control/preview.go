package control

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Preview describes what a pause, resume, failover or failback would do, so that the operator can review the effects before requesting the
// action.
type Preview struct {
	Topics     int             `json:"topics"`
	Partitions int             `json:"partitions"`
	Effects    []string        `json:"effects"`
	Command    problem.Command `json:"command"` // the command line that carries the action out
	// Commands lists the commands that are mentioned in Effects. SourceCommand is a command to run on the Lockstep in front of the source.
	// If SourceCommand is set, it is also the last element of Effects.
	Commands      problem.Commands `json:"commands,omitempty"`
	SourceCommand problem.Command  `json:"elsewhere,omitempty"`
	// Truncations lists the partitions that a failback would truncate.
	Truncations []Truncation `json:"cuts,omitempty"`
}

// Preview describes what a pause, resume, failover or failback would do, and changes nothing. It fails if the action would be refused.
func (s *Service) Preview(ctx context.Context, r Request) (*Preview, error) {
	if r.Verb != Pause && r.Verb != Resume && r.Verb != Failover && r.Verb != Failback {
		return nil, &Error{
			Kind:   BadRequest,
			Cause:  fmt.Sprintf("verb %q has no preview", r.Verb),
			Remedy: "give pause, resume, stop or start",
		}
	}
	r = s.withDefaultMirror(r)
	found, err := s.selectPartitions(ctx, r)
	if err != nil {
		return nil, err
	}
	found = r.withoutAlreadyMirroring(found)
	if err := s.checkAllowed(r, found); err != nil {
		return nil, err
	}
	out := &Preview{Command: r.Command(r.Verb.Name())}
	topics := map[string]bool{}
	for _, p := range found {
		if stateOf(p) != goalStates[r.Verb] {
			topics[p.Topic] = true
			out.Partitions++
		}
	}
	out.Topics = len(topics)
	which := plural.Of(out.Partitions, "partition") + " of " + plural.Of(out.Topics, "topic")
	if r.Verb == Failback {
		s.previewFailback(ctx, r.Selection, found, which, out)
		return out, nil
	}
	out.Effects = map[Verb][]string{
		Pause: {
			"Lockstep stops copying " + which + ". Clients can still read what is here.", "The loss at a failover grows until you resume.",
		},
		Resume: {"Lockstep goes on copying " + which + " from where it paused."},
		Failover: {
			"Mirroring ends for " + which + ", and clients may then write here.",
			"If the source answers, Lockstep first copies all that it has, new topics included. If not, it fails over with what is here.",
			"No client is moved. What is written to the source afterwards stays there.",
			"Once clients have written here, going back without loss needs a mirror in the other direction.",
		},
	}[r.Verb]
	return out, nil
}
