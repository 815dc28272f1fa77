package check

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// checkNonEmptyTopics reports destination topics that contain records which this mirror didn't write. There are three cases:
//   - The source's topic is a failed-over copy of the destination's topic. The mirror will take the destination's topic over in a failback.
//   - The source is still mirroring the topic from the destination. The mirror correctly leaves the topic alone. This is normal if a second
//     Lockstep (a peer) is set up to mirror in the opposite direction.
//   - The records have another origin. The mirror leaves the topic alone, and the check fails.
func (k *checker) checkNonEmptyTopics(
	ctx context.Context,
	m *config.Mirror,
	src, dst *checkedCluster,
	have kadm.TopicDetails,
	full map[string]map[int32]int64,
) {
	names := slices.Sorted(maps.Keys(full))
	srcTopics, err := ask.Topics(ctx, src.cl, names...)
	var v *ledger.View
	err = cmp.Or(err, srcTopics.TopicErr())
	if err == nil {
		v, err = src.loadLedger(ctx)
	}
	if err != nil {
		k.add(Fail, m.Name, "destination topics",
			"%v hold records, and the source's ledger can't be read, "+
				"so it can't be told whether they are the source's (needs Read and Describe on it): %v",
			names, err)
		return
	}
	var foreign, shared, mirroredToSource []string
	var toTruncate int64
	for _, t := range names {
		if v != nil && mirrorsFrom(v.Partition(t, 0), dst.meta.Cluster) {
			mirroredToSource = append(mirroredToSource, t)
			continue
		}
		only, ok := int64(0), v != nil
		for p, end := range full[t] {
			up := int64(-1)
			if ok {
				up = sharedUpTo(v.Partition(t, p), v.OwnID(t, ledger.ID(srcTopics.Topic(t).ID)), dst.meta.Cluster, ledger.ID(have[t].ID))
			}
			if up < 0 && k.wasMirroredFrom(t, p, dst.meta.Cluster) && v.Partition(t, p).Record.SourceTopicID == ledger.ID(have[t].ID) {
				up = 0
			}
			ok = ok && up >= 0
			only += max(end-up, 0)
		}
		if !ok {
			foreign = append(foreign, t)
			continue
		}
		shared = append(shared, t)
		toTruncate += only
	}
	if len(foreign) > 0 {
		k.add(Fail, m.Name, "destination topics", "%v hold records of another origin: they will be left alone", foreign).
			adviseWith(afterSemicolon, "rename or delete them, or exclude them")
	}
	if len(shared)+len(mirroredToSource) == 0 {
		return
	}
	if !k.c.TwoWay() && !isBehindLockstep(ctx, src) {
		k.add(Fail, m.Name, "destination topics", "%v were mirrored by the source from here, and it is read without its Lockstep",
			slices.Concat(shared, mirroredToSource)).
			advise("set source.bootstrap to the addresses of that proxy")
		return
	}
	if len(mirroredToSource) > 0 {
		k.add(OK, m.Name, "destination topics",
			"%v are mirrored by the source from here: they stay ordinary topics until the clients move there", mirroredToSource)
	}
	if len(shared) == 0 {
		return
	}
	const what = "%v were mirrored by the source from here: they are taken over when the mirror starts, with what both sides share"
	if toTruncate == 0 {
		k.add(OK, m.Name, "destination topics", what, shared)
		return
	}
	k.add(Warn, m.Name, "destination topics", what+". That hides %s that only this side has", shared, plural.Of(toTruncate, "offset")).
		adviseWith(afterSemicolon, "lockstep diverged can still export them")
}

// mirrorsFrom reports whether a partition of the source is itself being mirrored from the cluster with the given id. p is the partition's
// entry in the source's ledger.
func mirrorsFrom(p *ledger.Partition, cluster string) bool {
	if p == nil || p.Record == nil {
		return false // The source's ledger has no readable state for the partition.
	}
	return p.Record.SourceCluster == cluster && p.Record.State.Active() // Active includes PAUSED and FAILED, but not STOPPED.
}

// sharedUpTo returns the offset below which a partition is the same on both clusters, for a mirror that is about to fail back. The mirror's
// source then holds a failed-over copy of the destination's partition. The result is the first offset that was not copied before that
// failover, or -1 if p has no such offset for the given ids.
//   - p is the partition's entry in the source's ledger.
//   - The second argument is the topic's current id on the source.
//   - The last two arguments are the destination's cluster id and the topic's id on the destination.
func sharedUpTo(p *ledger.Partition, source ledger.ID, cluster string, topic ledger.ID) int64 {
	if p == nil || p.Record == nil || p.Record.TopicID != source {
		return -1
	}
	up := int64(-1)
	for _, pair := range p.Record.Pairs {
		if pair.Cluster == cluster && pair.TopicID == topic && pair.LME >= 0 {
			up = max(up, pair.LMO)
		}
	}
	return up
}

// readLedger reads a cluster's ledger. It returns nil if there is none.
func readLedger(ctx context.Context, s *checkedCluster) (*ledger.View, error) {
	if name, err := ledger.Locate(ctx, s.cl); err != nil || name == "" {
		return nil, err
	}
	return ledger.ReadOnce(ctx, ledger.ViewOptions{Client: s.opts, Logger: slog.New(slog.DiscardHandler)})
}

// isBehindLockstep reports whether the cluster's address leads to a Lockstep proxy, and not directly to the brokers.
func isBehindLockstep(ctx context.Context, s *checkedCluster) bool {
	resp, err := ask.Versions().RequestWith(ctx, s.cl)
	if err != nil {
		return false
	}
	return slices.ContainsFunc(resp.SupportedFeatures, func(f kmsg.ApiVersionsResponseSupportedFeature) bool {
		return f.Name == kconn.LockstepFeature
	})
}
