// Package stored restores the list of suggested commands for a sentence that has arrived without that list. The ledger doesn't store a
// sentence's commands, and older instances don't send them.
//
// Each function builds the possible commands from a state, such as the reason why a topic is not mirrored. The function then returns only
// the commands that appear in the sentence. So the text of a sentence can never introduce a command.
package stored

import "github.com/lockstep-kafka/lockstep/internal/problem"

// Topic returns the commands that appear in words, a sentence that says why a topic is not mirrored. The arguments state and reason have
// the values that the admin API uses.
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

// Failure returns the commands that appear in words, a sentence about a partition. The sentence says why the partition is FAILED,
// unreadable or kept STOPPED, or why an operator's command has failed for it.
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

// Warning returns the commands in the sentence of a mirror's warning. All of these commands are read-only.
func Warning(words, mirror, kind string) problem.Commands {
	fitting := map[string]problem.Command{
		"acls":          problem.Run("acls --mirror", mirror),
		"groups":        problem.Run("describe --groups"),
		"quotas":        problem.Run("check"),
		"group_configs": problem.Run("check"),
	}
	return problem.Commands{fitting[kind]}.In(words)
}

// Drill returns the commands in a sentence that says why a drill has failed. All of these commands are read-only.
func Drill(words, mirror string, topics []string) problem.Commands {
	fitting := problem.Commands{problem.Run("status"), problem.Run("instances"), problem.Run("describe --groups")}
	for _, topic := range topics {
		fitting = append(fitting, problem.Run("verify --mirror", mirror, "--topic", topic))
	}
	return fitting.In(words)
}
