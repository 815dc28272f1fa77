package check

import (
	"cmp"
	"context"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/replication"
)

// checkDurability reports the replication settings with which a cluster may lose records that it has acknowledged. It checks both clusters,
// because a switch exchanges their roles. dst may be nil.
func (k *checker) checkDurability(ctx context.Context, m *config.Mirror, src, dst *checkedCluster, names []string) {
	const what = "zero_loss"
	var originals map[string]replication.Settings
	for _, s := range []*checkedCluster{src, dst} {
		if s == nil {
			continue
		}
		topics, err := replication.OfTopics(ctx, s.cl, names)
		defaults, errDefaults := replication.Defaults(ctx, s.cl, s.meta.Brokers.NodeIDs())
		err = cmp.Or(err, errDefaults)
		if err != nil {
			k.add(Warn, s.where, what, "it is not known whether the cluster allows unclean leader elections: %v", err)
		}
		if s == src {
			originals = topics
		}
		var unclean, alone []string
		for _, name := range names {
			t, exists := topics[name]
			if !exists && s == dst { // Operators are told to run the check before the copy exists, so predict the copy's settings.
				t = expectedCopySettings(originals[name], defaults, m.ReplicationFactor, len(s.meta.Brokers))
			}
			if t.Unclean {
				unclean = append(unclean, name)
			}
			if t.LeaderAcksAlone() {
				alone = append(alone, name)
			}
		}
		const elected, off = "a leader that lacks acknowledged records may be elected for ", replication.UncleanKey + "=false"
		switch {
		case len(unclean) > 0 && defaults.Unclean:
			k.add(Fail, s.where, what, elected+"%v, as the brokers' default allows", unclean).
				advise("set " + off + " on the brokers")
		case len(unclean) > 0:
			k.add(Fail, s.where, what, elected+"%v", unclean).
				advise("set " + off)
		case defaults.Unclean:
			k.add(Warn, s.where, what, elected+"any new topic, as the brokers' default allows").
				advise("set " + off + " on the brokers")
		}
		const rests = "one broker may confirm records alone for "
		const raise = "give them three replicas, and set " + replication.MinInSyncKey + "=2"
		switch {
		case len(alone) > 0:
			k.add(Warn, s.where, what, rests+"%v, so they can be lost with it", alone).
				advise(raise)
		case len(names) == 0 && defaults.LeaderAcksAlone() && len(s.meta.Brokers) > 1:
			k.add(Warn, s.where, what, rests+"new topics, so they can be lost with it").
				advise(raise + " on the brokers")
		}
	}
}

// expectedCopySettings returns the replication settings with which the mirror will create a topic's copy, as docs/reference/topics.md
// describes.
func expectedCopySettings(original, defaults replication.Settings, chosen, brokers int) replication.Settings {
	c := defaults
	c.Replicas = cmp.Or(chosen, min(max(original.Replicas, defaults.Replicas), brokers))
	copied := original.MinInSync
	if c.Replicas < original.Replicas && copied < original.Replicas {
		copied = min(copied, max(c.Replicas-1, 1))
	}
	if original.OwnMinInSync || copied > c.MinInSync {
		c.MinInSync = copied
	}
	return c
}
