package verdict

import "github.com/lockstep-kafka/lockstep/internal/problem"

// AddUnknowns adds a caveat to each "ready" verdict that advises a switch. The caveat lists what Lockstep could not check, if that could
// keep clients from working after the switch. The verdict's State field stays Ready, because scripts and alerts use that field to monitor
// the copy. Call AddUnknowns last, after the mirrors' verdicts have been summed up.
func (res *Result) AddUnknowns(unknownsOf func(mirror string) []string) {
	var all []string
	var check problem.Command
	for i := range res.Mirrors {
		m := &res.Mirrors[i]
		movesClients := m.State == Ready && m.Command.Ours() && m.Command[1] == "switch"
		unknowns := unknownsOf(m.Name)
		if !movesClients || len(unknowns) == 0 {
			continue
		}
		check = m.Command.With("--check")
		m.appendUnknowns(unknowns, check)
		all = append(all, unknowns...)
	}
	if res.State == Ready && len(all) > 0 {
		res.appendUnknowns(all, check)
	}
}

func (v *Verdict) appendUnknowns(unknowns []string, check problem.Command) {
	v.Text += "; " + problem.NotKnown(unknowns)
	if v.Next.Text == nothingToDo {
		v.Next = Step{"See which clients that concerns, and how to find out:", check}
	}
}
