// Package stored gives the commands back to sentences that have come without them. The ledger has no room for a sentence's commands,
// and an older instance doesn't send them.
//
// Each function makes its commands from a state, such as a topic's reason, and returns those that the sentence names. So a sentence
// can leave a command out, but can't add one.
package stored

import "github.com/lockstep-kafka/lockstep/internal/problem"

// Topic is for the sentence that says why a topic is not mirrored. state and reason are those of the admin API.
func Topic(words, mirror, topic, state, reason string) problem.Commands {
	keep := problem.Run("failover --topic", topic)
	drop := problem.Run("delete --topic", topic)
	follow := problem.Run("failback --mirror", mirror, "--topic", topic)
	var fitting problem.Commands
	switch {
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

// Failure is for the sentence that says why a partition is FAILED, unreadable or kept STOPPED, or why a verb has failed for it.
func Failure(words, mirror, topic string) problem.Commands {
	fitting := problem.Commands{
		problem.Run("set --mirror", mirror, "--unclean-leader-election", "true"),
		problem.Run("failback --mirror", mirror, "--topic", topic, "--discard-local"),
		problem.Run("delete --topic", topic),
		problem.Run("ledger rebuild"),
		problem.Run("detach --undo --topic", topic),
	}
	for _, verb := range []string{"failover", "failback", "recover", "stop", "start"} { // older releases say stop and start
		all := problem.Run(verb)
		one := problem.Run(verb, "--topic", topic)
		fitting = append(fitting, all, all.With("--discard-local"), one, one.With("--discard-local"))
	}
	return fitting.In(words)
}

// Warning is for the sentence of a mirror's warning. These commands change nothing.
func Warning(words, mirror, kind string) problem.Commands {
	fitting := map[string]problem.Command{
		"acls":          problem.Run("acls --mirror", mirror),
		"groups":        problem.Run("describe --groups"),
		"quotas":        problem.Run("check"),
		"group_configs": problem.Run("check"),
	}
	return problem.Commands{fitting[kind]}.In(words)
}

// Drill is for the sentence of a drill that has failed. These commands change nothing.
func Drill(words, mirror string, topics []string) problem.Commands {
	fitting := problem.Commands{problem.Run("status"), problem.Run("instances"), problem.Run("describe --groups")}
	for _, topic := range topics {
		fitting = append(fitting, problem.Run("verify --mirror", mirror, "--topic", topic))
	}
	return fitting.In(words)
}
