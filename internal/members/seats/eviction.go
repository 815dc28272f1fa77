package seats

import (
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Fate is what happens to the members of a group that the other cluster doesn't know.
type Fate uint8

// These are the fates, the gravest first.
const (
	// Skips is for a group that owns a partition without an offset, where auto.offset.reset decides.
	//
	// Lockstep invents no offset for it. The log's end would skip a slow reader's backlog, and the position of its last Fetch
	// would skip its buffer. Either would also change where a reader with `earliest` begins after a restart.
	Skips Fate = iota
	// Rewinds is for such a group of Kafka Streams. It commits no offset for a partition that has never had a record, whatever
	// its operator does, and by default it begins at the earliest record.
	Rewinds
	Repeats
	Redelivers // a share group
	Rejoins    // a group that reads no partitions, such as Connect's workers
)

func (f Fate) String() string {
	return [...]string{
		Skips: "join again, and may skip records in the partitions for which they have committed no offset",
		Rewinds: "join again, and read again what they have not committed; " +
			"with auto.offset.reset=latest, they may skip records in idle partitions",
		Repeats:    "join again, and read again what they have not committed",
		Redelivers: "join again, and may get records again",
		Rejoins:    "join again",
	}[f]
}

// Eviction is a running group that moves without its members.
type Eviction struct {
	Group string
	Why   string // a clause
	Fate  Fate
}

// ByHabit is the cause for a group whose members join again although they have seats. Any election does the same to them, so it
// refuses no switch.
const ByHabit = "their library takes a new coordinator for a rebalance"

// Denied is the cause for a group that can't be described. It refuses no switch either, because such a group mostly belongs to an
// application that the mirror leaves out.
const Denied = "they read a topic that Lockstep's user may not describe"

// RejoinsByHabit recognises kafkajs by its assignor, and kafka-go by its default client id.
func RejoinsByHabit(g Group) bool {
	return g.Protocol == "RoundRobinAssigner" || slices.ContainsFunc(g.Members, func(m kmsg.DescribeGroupsResponseGroupMember) bool {
		return strings.Contains(m.ClientID, "segmentio/kafka-go")
	})
}

// StreamsClient is the word that Kafka Streams adds to any client id that it is given.
const StreamsClient = "-StreamThread-"

// OfStreams recognises a classic group of Kafka Streams. It goes by the client ids, because a rebalancing group names no assignor.
func OfStreams(g Group) bool {
	return slices.ContainsFunc(g.Members, func(m kmsg.DescribeGroupsResponseGroupMember) bool {
		return strings.Contains(m.ClientID, StreamsClient)
	})
}

// SkipRemedy keeps a group from skipping.
const SkipRemedy = "let them commit an offset for each of their partitions"

// Tell returns one problem for the groups that share a fate and its cause. Those that block come first.
func Tell(all []Eviction) []problem.Problem {
	var blocking, warnings []problem.Problem
	var groups [Rejoins + 1]map[string][]string
	for _, e := range all {
		if groups[e.Fate] == nil {
			groups[e.Fate] = map[string][]string{}
		}
		groups[e.Fate][e.Why] = append(groups[e.Fate][e.Why], e.Group)
	}
	for fate, byCause := range groups {
		for _, why := range slices.Sorted(maps.Keys(byCause)) {
			p := problem.Problem{
				Cause:  "the members of " + Some(byCause[why]) + " can't move along (" + why + "), so they " + Fate(fate).String(),
				Remedy: "stop them for the switch if that would do harm",
			}
			if why == Denied {
				p.Remedy = "grant Describe on their topics, or put them into groups.exclude if they don't use the front"
			} else if Fate(fate) == Skips {
				p.Remedy = SkipRemedy
			}
			if Fate(fate) != Skips || why == ByHabit || why == Denied {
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

// namedAtMost keeps a message readable.
const namedAtMost = 20

// Some names groups for a message.
func Some(groups []string) string {
	names := slices.Sorted(slices.Values(groups))
	for i, name := range names {
		names[i] = problem.Name(name, 200)
	}
	if len(names) == 1 {
		return "group " + names[0]
	}
	return "the groups " + problem.Some(names, namedAtMost)
}
