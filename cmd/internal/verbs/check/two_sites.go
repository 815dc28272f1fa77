package check

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/cost"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// runPair checks two clusters that follow each other. Each must be fit to hold the copy. The topics are compared in the direction
// in which they are mirrored now, with the rights that the other direction needs too.
func runPair(ctx context.Context, c *config.Config) []Finding {
	var into [2]*checker
	var found [2]*side
	var views [2]*ledger.View
	for i := range into {
		k := checkerInto(c, i)
		into[i] = k
		found[i] = k.destination(ctx)
		if found[i] == nil {
			continue
		}
		defer found[i].cl.Close()
		k.ownTopics(ctx, found[i])
		views[i] = found[i].view
	}
	states := ledger.SwitchStates(c.Mirrors[0].Name, views)
	by, agreed := states.Later()
	inUse := states.ClientsPer(by)
	k := into[inUse.Other()]
	src := found[inUse]
	dst := found[inUse.Other()]
	m := &k.c.Mirrors[0]
	k.settings()
	k.logins(ctx, c, found)
	switch filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude); {
	case err != nil:
		k.add(Fail, m.Name, "topics", "%v", err)
	case src != nil && dst != nil && src.meta.Cluster == dst.meta.Cluster:
		k.add(Fail, m.Name, "loop", "the source and the destination are the same cluster (%s): correct the bootstrap of one",
			src.meta.Cluster)
	case !agreed:
		k.add(Warn, m.Name, "direction",
			"the topics were not compared, because each cluster was put in use without the other's knowledge: %s says what to do",
			problem.Run("status"))
	default:
		if dst != nil {
			k.deselected(ctx, m, filter, dst)
		}
		if src != nil {
			k.add(OK, m.Name, "direction", "the source has the clients, and the destination follows")
			k.sourceLedger = src.view
			k.compare(ctx, m, filter, src, dst)
		}
	}
	k.advertised(ctx, dst, map[string]*side{m.Name: src})
	k.cost(cost.Measured())
	return slices.Concat(into[inUse].findings, k.findings)
}

// checkerInto returns a checker for the direction into the cluster with an index.
func checkerInto(c *config.Config, i int) *checker {
	if !c.HasClusterNames() {
		return &checker{c: c, name: "destination"}
	}
	from := c.ClusterNames()[1-i]
	to := c.ClusterNames()[i]
	keys := []string{"source.bootstrap", fmt.Sprintf("clusters[%d].bootstrap", 1-i)}
	for _, key := range []string{"ledger_replication_factor", "tls", "sasl"} {
		keys = append(keys, "destination."+key, fmt.Sprintf("clusters[%d].%s", i, key))
	}
	words := append(keys, "the source", "cluster "+from, "the destination", "cluster "+to,
		"this side", "cluster "+to, "from here", "from cluster "+to)
	return &checker{c: c.MirroringInto(i), name: to, first: i == 0, words: strings.NewReplacer(words...)}
}

// inNames puts the clusters' names in place of their roles. Of the arguments it changes only errors, because the others
// are the users' own text.
func (k *checker) inNames(format string, args []any) problem.Text {
	if k.words == nil {
		return problem.Say(format, args...)
	}
	args = slices.Clone(args)
	for i, arg := range args {
		if err, ok := arg.(error); ok {
			args[i] = problem.Text{Words: k.words.Replace(err.Error()), Commands: problem.CommandsOf(err)}
		}
	}
	return problem.Say(k.words.Replace(format), args...)
}

// copyOf reports whether a partition of the source was mirrored from a cluster, even if it had no record by its failover.
func (k *checker) copyOf(topic string, partition int32, cluster string) bool {
	if k.sourceLedger == nil {
		return false
	}
	p := k.sourceLedger.Partition(topic, partition)
	return p != nil && p.Record != nil && p.Record.SourceCluster == cluster
}

// copied reports whether a topic of the source is itself a copy, which the mirror sees otherwise than the brokers show it.
func (k *checker) copied(topic string) bool {
	return k.sourceLedger != nil && k.sourceLedger.Partition(topic, 0) != nil
}

// CanHoldCopies reports whether a cluster's Kafka is new enough to be mirrored into.
func CanHoldCopies(ctx context.Context, cl kmsg.Requestor) (bool, error) {
	v, err := trial.VersionsOf(ctx, cl)
	if err != nil {
		return false, fmt.Errorf("ask for its API versions: %w", err)
	}
	return !slices.ContainsFunc(destinationNeeds, func(n need) bool {
		top, ok := v.LookupMaxKeyVersion(n.key)
		return !ok || top < n.version
	}), nil
}
