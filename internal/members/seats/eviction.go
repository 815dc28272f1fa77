package seats

import (
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Effect is the consequence for a group's members when a switch evicts them, such as skipping records or reading records again. It
// determines the message that the operator gets, and whether the switch is refused.
type Effect uint8

// These are the possible effects on a consumer group when a switch makes its members lose their partitions and join again. The most serious
// effect comes first.
const (
	// Skips applies to a group that owns a partition without a committed offset. auto.offset.reset then decides where the group resumes, so
	// it may skip records.
	//
	// Lockstep doesn't make up an offset for such a partition. Committing the log's end would skip a slow consumer's backlog. Committing
	// the position of the consumer's last Fetch would skip its buffered records. Either offset would also change where a consumer with
	// `earliest` begins after a restart.
	Skips Effect = iota
	// Rewinds applies instead of Skips if the group belongs to Kafka Streams, which by default resumes at the earliest record. Kafka
	// Streams never commits an offset for a partition that has never had a record, and its operator can't change that.
	Rewinds
	// Repeats applies to a group that has committed offsets for all its partitions. Its members read the uncommitted records again.
	Repeats
	Redelivers // a share group, whose members may get records again
	Rejoins    // a group that reads no partitions, such as Connect's workers
)

func (f Effect) String() string {
	return [...]string{
		Skips: "join again, and may skip records in the partitions for which they have committed no offset",
		Rewinds: "join again, and read again what they have not committed; " +
			"with auto.offset.reset=latest, they may skip records in idle partitions",
		Repeats:    "join again, and read again what they have not committed",
		Redelivers: "join again, and may get records again",
		Rejoins:    "join again",
	}[f]
}

// Eviction describes a running consumer group whose members will have to join again after a switch, with the reason and the effect on them.
// It is used to warn the operator.
type Eviction struct {
	Group  string
	Reason string // a clause that is inserted into the message for the operator
	Effect Effect
}

// ReasonAlwaysRejoins tells the operator why a group's members will join again after a switch, although they have seats. Their client
// library joins again whenever its coordinator changes, even within one cluster. So this reason never blocks a switch.
const ReasonAlwaysRejoins = "their library takes a new coordinator for a rebalance"

// ReasonDenied tells the operator why a group's members will have to join again after a switch. The brokers refuse to describe the group,
// for example because Lockstep may not describe a topic that the group reads. This reason never blocks a switch, because such a group
// usually belongs to an application that the mirror excludes.
const ReasonDenied = "they read a topic that Lockstep's user may not describe"

// AlwaysRejoins reports whether a group's client library joins again whenever its coordinator changes. It recognises kafkajs by its
// assignor, and kafka-go by its default client id.
func AlwaysRejoins(g ClassicGroup) bool {
	return g.Protocol == "RoundRobinAssigner" || slices.ContainsFunc(g.Members, func(m kmsg.DescribeGroupsResponseGroupMember) bool {
		return strings.Contains(m.ClientID, "segmentio/kafka-go")
	})
}

// StreamsClient is the text that Kafka Streams adds to any client id that it is given.
const StreamsClient = "-StreamThread-"

// IsStreamsGroup reports whether a classic group belongs to Kafka Streams. It checks the client ids, because the description of a
// rebalancing group contains no assignor.
func IsStreamsGroup(g ClassicGroup) bool {
	return slices.ContainsFunc(g.Members, func(m kmsg.DescribeGroupsResponseGroupMember) bool {
		return strings.Contains(m.ClientID, StreamsClient)
	})
}

// SkipRemedy is the advice to the operator about groups that have no committed offset for some partition. Such a group may skip records if
// a switch makes its members join again.
const SkipRemedy = "let them commit an offset for each of their partitions"

// EvictionProblems returns the messages for the operator about the consumer groups whose members will have to join again after a switch.
// One message covers all groups that must join again for the same reason and with the same consequence. The problems that block the switch
// come first.
func EvictionProblems(all []Eviction) []problem.Problem {
	var blocking, warnings []problem.Problem
	var groups [Rejoins + 1]map[string][]string
	for _, e := range all {
		if groups[e.Effect] == nil {
			groups[e.Effect] = map[string][]string{}
		}
		groups[e.Effect][e.Reason] = append(groups[e.Effect][e.Reason], e.Group)
	}
	for effect, byCause := range groups {
		for _, why := range slices.Sorted(maps.Keys(byCause)) {
			p := problem.Problem{
				Cause: "the members of " + FormatGroups(byCause[why]) +
					" can't move along (" + why + "), so they " + Effect(effect).String(),
				Remedy: "stop them for the switch if that would do harm",
			}
			if why == ReasonDenied {
				p.Remedy = "grant Describe on their topics, or put them into groups.exclude if they don't use the front"
			} else if Effect(effect) == Skips {
				p.Remedy = SkipRemedy
			}
			if Effect(effect) != Skips || why == ReasonAlwaysRejoins || why == ReasonDenied {
				warnings = append(warnings, p)
				continue
			}
			p.Blocks = true
			p.Remedy = p.Remedy + ", or accept that with --force"
			blocking = append(blocking, p)
		}
	}
	return append(blocking, warnings...)
}

// maxGroupsInMessage limits how many groups a message lists, to keep the message readable.
const maxGroupsInMessage = 20

// FormatGroups formats a list of group names for a message.
func FormatGroups(groups []string) string {
	names := slices.Sorted(slices.Values(groups))
	for i, name := range names {
		names[i] = problem.Name(name, 200)
	}
	if len(names) == 1 {
		return "group " + names[0]
	}
	return "the groups " + problem.ListFirst(names, maxGroupsInMessage)
}
