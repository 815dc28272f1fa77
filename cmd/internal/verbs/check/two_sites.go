package check

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/cost"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// runBothDirections checks two clusters that can each be mirrored into the other. It checks that each cluster can be the destination. It
// compares the topics only in the current direction of mirroring, but also checks the rights that the opposite direction needs.
func runBothDirections(ctx context.Context, c *config.Config) []*result {
	var into [2]*checker
	var found [2]*checkedCluster
	var views [2]*ledger.View
	for i := range into {
		k := checkerInto(c, i)
		into[i] = k
		found[i] = k.checkDestination(ctx)
		if found[i] == nil {
			continue
		}
		defer found[i].cl.Close()
		k.checkOwnTopics(ctx, found[i])
		views[i] = found[i].view
	}
	states := ledger.SwitchStates(c.Mirrors[0].Name, views)
	by, agreed := states.Later()
	inUse := states.ClientsPer(by)
	k := into[inUse.Other()]
	src := found[inUse]
	dst := found[inUse.Other()]
	m := &k.c.Mirrors[0]
	k.checkSettings()
	k.checkListenerCertificates(Fail)
	k.checkLogins(ctx, c, found)
	k.checkDeletions(m)
	switch filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude); {
	case err != nil:
		k.add(Fail, m.Name, "topics", "%v", err)
	case src != nil && dst != nil && src.meta.Cluster == dst.meta.Cluster:
		k.add(Fail, m.Name, "loop", "the source and the destination are the same cluster (%s)", src.meta.Cluster).
			advise("correct the bootstrap of one")
	case !agreed:
		k.add(Warn, m.Name, "direction", "the topics were not compared, because each cluster was put in use without the other's knowledge").
			advise("%s says what to do", problem.Run("status"))
	default:
		if dst != nil {
			k.checkDeselected(ctx, m, filter, dst)
		}
		if src != nil {
			k.add(OK, m.Name, "direction", "the source has the clients, and the destination follows")
			k.sourceLedger = src.view
			k.compareClusters(ctx, m, filter, src, dst)
		}
	}
	k.checkAdvertised(ctx, dst, map[string]*checkedCluster{m.Name: src})
	k.reportCost(cost.Measured())
	return slices.Concat(into[inUse].results, k.results)
}

// checkerInto returns a checker whose destination is the cluster with index i in the configuration.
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
	return &checker{c: c.MirroringInto(i), name: to, intoFirstCluster: i == 0, nameReplacer: strings.NewReplacer(words...)}
}

// withNames replaces words such as "the source" in a text with the clusters' names, if the clusters have names.
func (k *checker) withNames(text string) string {
	if k.nameReplacer == nil {
		return text
	}
	return k.nameReplacer.Replace(text)
}

// formatWithNames formats a cause or a remedy, and applies [checker.withNames] to the format string, and to each argument that is an error
// or a [problem.Text]. Other arguments stay unchanged, because they contain the users' own text.
func (k *checker) formatWithNames(format string, args []any) problem.Text {
	args = slices.Clone(args)
	for i, arg := range args {
		switch arg := arg.(type) {
		case error:
			args[i] = problem.Text{Words: k.withNames(arg.Error()), Commands: problem.CommandsOf(arg)}
		case problem.Text:
			args[i] = problem.Text{Words: k.withNames(arg.Words), Commands: arg.Commands}
		}
	}
	return problem.Say(k.withNames(format), args...)
}

// wasMirroredFrom reports whether a partition of the source was mirrored from the cluster with the given id. The result is true even if the
// partition had no records when it failed over.
func (k *checker) wasMirroredFrom(topic string, partition int32, cluster string) bool {
	if k.sourceLedger == nil {
		return false
	}
	p := k.sourceLedger.Partition(topic, partition)
	return p != nil && p.Record != nil && p.Record.SourceCluster == cluster
}

// sourceIsCopy reports whether a topic of the source is itself a mirrored copy. The mirror reads such a topic as Lockstep presents it,
// which differs from what the source's brokers return.
func (k *checker) sourceIsCopy(topic string) bool {
	return k.sourceLedger != nil && k.sourceLedger.Partition(topic, 0) != nil
}

// CanHoldCopies reports whether a cluster's Kafka version is new enough for the cluster to be a destination.
func CanHoldCopies(ctx context.Context, cl kmsg.Requestor) (bool, error) {
	v, err := brokerprobe.VersionsOf(ctx, cl)
	if err != nil {
		return false, fmt.Errorf("ask for its API versions: %w", err)
	}
	return !slices.ContainsFunc(destinationAPIs, func(n apiRequirement) bool {
		top, ok := v.LookupMaxKeyVersion(n.key)
		return !ok || top < n.version
	}), nil
}
