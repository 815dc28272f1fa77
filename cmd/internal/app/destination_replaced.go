package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// These constants control the check for a replaced destination: a different cluster that responds at the same address. An instance's
// ledger, topic ids, producer ids and group membership are valid only for the old cluster. So [Run] then rebuilds the instance's
// components, and keeps only the process's own state, such as the listening sockets.

const (
	destinationCheckInterval = time.Second
	destinationTimeout       = 5 * time.Second
	// replacedThreshold is how many Metadata responses in a row must indicate a different cluster. One response is not enough, because a
	// broker that has just started may know no topics.
	replacedThreshold = 3
	// replacedWarningLife is how long `lockstep status` and `lockstep describe` warn that the destination was replaced.
	replacedWarningLife = 24 * time.Hour
)

// clusterIdentity is a Kafka cluster's id together with the topic id of its ledger. It is used to detect that a different cluster has
// replaced the destination. The cluster id alone is not enough, because container images and scripts format every new cluster with the same
// id.
type clusterIdentity struct {
	cluster   string
	hasLedger bool
	ledger    [16]byte // the ledger's topic id; zero on brokers without topic ids
}

// replacedError is the error that reports that the destination was replaced by a different cluster, or has got a new ledger. [Run] reacts
// by rebuilding the instance's components.
type replacedError struct {
	clusterName string // the destination's name in the configuration
	was, now    clusterIdentity
	at          time.Time
	// onlyLedger is true if the cluster is still the same, and only its ledger is new. entries holds the entries of the old ledger.
	onlyLedger bool
	entries    []ledger.Entry
}

func (e *replacedError) Error() string {
	if e.onlyLedger {
		return "the ledger's topic was replaced"
	}
	how := fmt.Sprintf("its id was %s and is %s", e.was.cluster, e.now.cluster)
	if e.was.cluster == e.now.cluster {
		how = fmt.Sprintf("its id is still %s, but the ledger and all mirror topics were gone", e.now.cluster)
	}
	return fmt.Sprintf("the destination became another cluster at %s (%s). Lockstep goes on with that cluster and needs no restart. "+
		"It mirrors the topics that are missing there from their beginning, also those that were failed over or paused. "+
		"What clients wrote to the old cluster is not copied. If this is not intended, check where destination.bootstrap leads",
		e.at.UTC().Format(time.RFC3339), how)
}

// watchDestination polls the destination's metadata. It returns a *replacedError when the cluster or its ledger has been replaced, and nil
// when ctx ends.
func (h *clusterPart) watchDestination(ctx context.Context) error {
	if h.ledgerGoneBeforeRead(ctx) {
		h.log.Error("starting over, because the ledger's topic went before it was read to its end")
		return &replacedError{clusterName: h.name, at: time.Now(), onlyLedger: true}
	}
	var known clusterIdentity
	topics := mirrorTopicIDs{}
	for mismatches := 0; ctx.Err() == nil; backoff.Sleep(ctx, destinationCheckInterval) {
		now, err := h.identify(ctx)
		switch {
		case err != nil: // The ledger's reader already reports an unreachable destination.
		case known == clusterIdentity{}:
			// This is the first response, so remember the cluster's identity for later comparisons. The cluster may already have been
			// replaced since this instance read the ledger. To detect that too, take the topic id of the ledger that was read, and not the
			// id in the response.
			known = clusterIdentity{cluster: now.cluster, hasLedger: true, ledger: h.view.TopicID()}
			topics.update(h.view)
		case now == known:
			mismatches = 0
			topics.update(h.view)
		case now.cluster == known.cluster && now.hasLedger && h.view.Moved():
			h.log.Info("starting over, because the ledger has moved", "to", ledger.Topic)
			return &replacedError{clusterName: h.name, was: known, now: now, at: time.Now(), onlyLedger: true}
		case now.cluster == known.cluster && h.mirrorTopicRemains(ctx, now, topics.ids):
			mismatches = 0
			if now.hasLedger && h.view.Gone() {
				h.log.Error("starting over, because the ledger's topic was deleted and created again")
				e := &replacedError{clusterName: h.name, was: known, now: now, at: time.Now(), onlyLedger: true}
				e.entries, err = h.view.Entries()
				if err != nil {
					h.log.Error("the old ledger's entries can't be kept for an export", "err", err)
				}
				return e
			}
		default:
			mismatches++
			if mismatches == replacedThreshold {
				e := &replacedError{clusterName: h.name, was: known, now: now, at: time.Now()}
				h.log.Error("starting over with a new destination", "why", e)
				return e
			}
		}
	}
	return nil
}

// ledgerGoneBeforeRead waits until this instance has read the ledger to its end for the first time. It returns true if the ledger's topic
// is deleted before then, so that the read can never finish. The caller can then discard the incomplete copy of the ledger, because no
// client has been served from it.
func (h *clusterPart) ledgerGoneBeforeRead(ctx context.Context) bool {
	for checks := 0; checks < replacedThreshold; {
		brief, cancel := context.WithTimeout(ctx, destinationCheckInterval)
		ready := h.waitView(brief)
		cancel()
		if ready || ctx.Err() != nil {
			return false
		}
		checks++
		if !h.view.Gone() {
			checks = 0
		}
	}
	return true
}

func (h *clusterPart) identify(ctx context.Context) (clusterIdentity, error) {
	name, err := h.ledgerName(ctx)
	if err != nil {
		return clusterIdentity{}, err
	}
	md, err := h.metadata(ctx, name)
	if err != nil {
		return clusterIdentity{}, err
	}
	id := clusterIdentity{cluster: md.Cluster}
	switch t := md.Topic(name); {
	case t.Err == nil:
		id.hasLedger = true
		id.ledger = t.ID
	case errors.Is(t.Err, kconn.ErrBadResponse):
		return clusterIdentity{}, t.Err
	}
	return id, nil
}

// ledgerName returns the name of the destination's ledger topic. It looks the name up on the cluster if the instance's copy of the ledger
// is stale, or if the topic was deleted.
func (h *clusterPart) ledgerName(ctx context.Context) (string, error) {
	if h.view.Fresh() && !h.view.Gone() {
		return h.view.Name(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	name, err := ledger.Locate(ctx, h.client)
	return cmp.Or(name, h.view.Name()), err
}

// mirrorTopicRemains reports whether the destination may still have one of the mirrored topics, whose topic ids are in ids. It is called
// when the ledger's topic has vanished or has a new id.
//
// If no mirrored topic remains, the whole cluster was replaced. If one remains, only the ledger was lost, and Lockstep must keep its copy
// of the ledger in memory. Without that copy, clients would see the broker's own offsets for the topic instead of the source's.
func (h *clusterPart) mirrorTopicRemains(ctx context.Context, now clusterIdentity, ids map[string]ledger.ID) bool {
	md, err := h.metadata(ctx, append(slices.Collect(maps.Keys(h.view.Topics())), h.view.Name())...)
	return err != nil || slices.ContainsFunc(md.Topics.Sorted(), func(t kadm.TopicDetail) bool {
		switch {
		case t.Err != nil:
			return !ask.Absent(t.Err)
		case t.Topic == h.view.Name():
			return false
		}
		was, ok := ids[t.Topic]
		if !ok {
			// The topic was registered in the ledger after ids was collected, so there is no id to compare. It may have been registered
			// before or after the ledger's topic was replaced.
			return !now.hasLedger || h.hasLostPartitionState(t.Topic) || !h.view.Fresh()
		}
		return was.IsZero() || was == ledger.ID(t.ID)
	})
}

// hasLostPartitionState reports whether a topic has a partition whose state can no longer be read from the ledger.
func (h *clusterPart) hasLostPartitionState(topic string) (lost bool) {
	h.view.EachOf(topic, func(p *ledger.Partition) { lost = lost || p.Err != nil })
	return lost
}

// mirrorTopicIDs remembers the topic ids that the mirrored topics have on the destination. Lockstep compares them with the brokers'
// metadata to detect that a different cluster, with topics of the same names, has replaced the destination.
type mirrorTopicIDs struct {
	version uint64
	ids     map[string]ledger.ID
}

func (m *mirrorTopicIDs) update(v *ledger.View) {
	if version := v.TopicsVersion(); version != m.version {
		m.version = version
		m.ids = map[string]ledger.ID{}
		v.Each(func(p *ledger.Partition) {
			if p.Record != nil {
				m.ids[p.Topic] = p.Record.TopicID
			}
		})
	}
}

// metadata requests the metadata of the given topics from the destination.
func (h *clusterPart) metadata(ctx context.Context, topics ...string) (*ask.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	md, err := ask.Topics(ctx, h.client, topics...)
	if err == nil && len(md.Brokers) == 0 {
		err = errors.New("the broker's metadata is incomplete")
	}
	return md, err
}
