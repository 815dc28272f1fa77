package verdict

import "github.com/lockstep-kafka/lockstep/internal/problem"

// Qualify lets each verdict that is Ready name what could stop its clients on the other cluster, and is not known. The state stays,
// because scripts and alerts ask for the copy's. It must come last, after the mirrors' verdicts were summed up.
func (res *Result) Qualify(unknownsOf func(mirror string) []string) {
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
		m.qualify(unknowns, check)
		all = append(all, unknowns...)
	}
	if res.State == Ready && len(all) > 0 {
		res.qualify(all, check)
	}
}

func (v *Verdict) qualify(unknowns []string, check problem.Command) {
	v.Text += "; " + problem.NotKnown(unknowns)
	if v.Next.Text == nothingToDo {
		v.Next = Step{"See which clients that concerns, and how to find out:", check}
	}
}
