package verdict

import "github.com/lockstep-kafka/lockstep/internal/problem"

// AddUnknowns adds a caveat to each Ready verdict that advises a switch. The caveat lists the conditions that Lockstep could not check, and
// that could stop the clients on the other cluster. The state stays Ready, because scripts and alerts use the state to monitor the copy.
// Call AddUnknowns last, after the mirrors' verdicts have been summed up.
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
