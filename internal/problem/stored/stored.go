// Package stored finds the command lines that a stored message suggests to the operator. Normally a message comes with a list of these
// command lines. But the ledger stores only the message's text, and older instances send only the text.
//
// The text may contain names that clients have chosen, and such a name must never be taken for a command. So the text is not parsed. Each
// function builds the possible command lines from a state, such as the reason why a topic is not mirrored. It then returns those that occur
// in the text.
package stored

import "github.com/lockstep-kafka/lockstep/internal/problem"

// Hidden is the reason that the admin API gives for the hidden copy of a deleted topic.
const Hidden = "hidden"

// Topic returns the command lines that are suggested in a message about why a topic is not mirrored. The argument words is the message's
// text. The arguments state and reason have the values that the admin API uses.
func Topic(words, mirror, topic, state, reason string) problem.Commands {
	keep := problem.Run("failover --topic", topic)
	drop := problem.Run("delete --topic", topic)
	follow := problem.Run("failback --mirror", mirror, "--topic", topic)
	var fitting problem.Commands
	switch {
	case reason == Hidden:
		fitting.Add(problem.Run("diverged export --deleted --topic", topic))
	case state == "UNSELECTED", state == "SOURCE_DELETED":
		fitting.Add(keep, drop)
	case reason == "topic_recreated":
		fitting.Add(keep, drop, problem.Run("failback --topic", topic, "--discard-local"))
	case reason == "destination_topic_deleted":
		fitting.Add(follow)
	case reason == "foreign_topic":
		fitting.Add(follow.With("--discard-local"))
	case reason == "ledger_lost":
		fitting.Add(problem.Run("ledger rebuild"))
	case reason == "needs_failback":
		fitting.Add(problem.Run("failback --all"))
	}
	return fitting.In(words)
}

// Failure returns the command lines that are suggested in an error message about a partition. The argument words is the message's text. The
// message says why the partition is FAILED, unreadable or kept STOPPED, or why an operator's command has failed for it.
func Failure(words, mirror, topic string) problem.Commands {
	fitting := problem.Commands{
		problem.Run("set --mirror", mirror, "--unclean-leader-election", "true"),
		problem.Run("failback --mirror", mirror, "--topic", topic, "--discard-local"),
		problem.Run("delete --topic", topic),
		problem.Run("ledger rebuild"),
		problem.Run("detach --undo --topic", topic),
	}
	for _, verb := range []string{"failover", "failback", "recover", "stop", "start"} {
		// older releases call failover and failback "stop" and "start"
		all := problem.Run(verb)
		one := problem.Run(verb, "--topic", topic)
		fitting = append(fitting, all, all.With("--discard-local"), one, one.With("--discard-local"))
	}
	return fitting.In(words)
}

// Warning returns the command lines that are suggested in a warning about a mirror. The argument words is the warning's text. All of these
// commands are read-only.
func Warning(words, mirror, kind string) problem.Commands {
	fitting := map[string]problem.Command{
		"acls":          problem.Run("acls --mirror", mirror),
		"groups":        problem.Run("describe --groups"),
		"quotas":        problem.Run("check"),
		"group_configs": problem.Run("check"),
	}
	return problem.Commands{fitting[kind]}.In(words)
}

// Drill returns the command lines that are suggested in the error message of a failed drill. The argument words is the message's text. All
// of these commands are read-only.
func Drill(words, mirror string, topics []string) problem.Commands {
	fitting := problem.Commands{problem.Run("status"), problem.Run("instances"), problem.Run("describe --groups")}
	for _, topic := range topics {
		fitting = append(fitting, problem.Run("verify --mirror", mirror, "--topic", topic))
	}
	return fitting.In(words)
}
