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

// An app's ledger, topic ids, producer ids and group membership all belong to one destination cluster. When another
// cluster answers at the same address, the app ends and Run builds a new one on the same listening sockets.

const (
	destinationEvery   = time.Second
	destinationTimeout = 5 * time.Second
	// replacedLooks is how many answers in a row must indicate another cluster. One is not enough, because a broker
	// that has just started may know no topics.
	replacedLooks = 3
	// replacedWarning is how long status and describe tell of a replacement.
	replacedWarning = 24 * time.Hour
)

// identity tells clusters apart. The cluster id alone does not, because container
// images and scripts format every new cluster with the same one.
type identity struct {
	cluster   string
	hasLedger bool
	ledger    [16]byte // topic id; zero on brokers without topic ids
}

// replacedError ends an app because its destination has become another cluster.
type replacedError struct {
	of       string // the half's name
	was, now identity
	at       time.Time
	// onlyLedger says that the cluster is the same, and has a new ledger. entries are those of the old one.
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

// watchDestination returns a *replacedError when the destination has become
// another cluster, and nil when ctx ends.
func (h *half) watchDestination(ctx context.Context) error {
	if h.goneUnread(ctx) {
		h.log.Error("starting over, because the ledger's topic went before it was read to its end")
		return &replacedError{of: h.name, at: time.Now(), onlyLedger: true}
	}
	var known identity
	topics := mirrorTopics{}
	for looks := 0; ctx.Err() == nil; backoff.Sleep(ctx, destinationEvery) {
		now, err := h.identify(ctx)
		switch {
		case err != nil: // the ledger's reader reports a destination that is away
		case known == identity{}:
			// The cluster may have been replaced since the view has read it.
			known = identity{cluster: now.cluster, hasLedger: true, ledger: h.view.TopicID()}
			topics.follow(h.view)
		case now == known:
			looks = 0
			topics.follow(h.view)
		case now.cluster == known.cluster && now.hasLedger && h.view.Moved():
			h.log.Info("starting over, because the ledger has moved", "to", ledger.Topic)
			return &replacedError{of: h.name, was: known, now: now, at: time.Now(), onlyLedger: true}
		case now.cluster == known.cluster && h.mirrorTopicRemains(ctx, now, topics.ids):
			looks = 0
			if now.hasLedger && h.view.Gone() {
				h.log.Error("starting over, because the ledger's topic was deleted and created again")
				e := &replacedError{of: h.name, was: known, now: now, at: time.Now(), onlyLedger: true}
				e.entries, err = h.view.Entries()
				if err != nil {
					h.log.Error("the old ledger's entries can't be kept for an export", "err", err)
				}
				return e
			}
		default:
			looks++
			if looks == replacedLooks {
				e := &replacedError{of: h.name, was: known, now: now, at: time.Now()}
				h.log.Error("starting over with a new destination", "why", e)
				return e
			}
		}
	}
	return nil
}

// goneUnread waits for the first full read of the ledger, and reports whether its topic went instead. Such a view would
// never get ready. It has served nothing, and the part that it holds is no copy of the ledger.
func (h *half) goneUnread(ctx context.Context) bool {
	for looks := 0; looks < replacedLooks; {
		brief, cancel := context.WithTimeout(ctx, destinationEvery)
		ready := h.waitView(brief)
		cancel()
		if ready || ctx.Err() != nil {
			return false
		}
		looks++
		if !h.view.Gone() {
			looks = 0
		}
	}
	return true
}

func (h *half) identify(ctx context.Context) (identity, error) {
	name, err := h.ledgerName(ctx)
	if err != nil {
		return identity{}, err
	}
	md, err := h.metadata(ctx, name)
	if err != nil {
		return identity{}, err
	}
	id := identity{cluster: md.Cluster}
	switch t := md.Topic(name); {
	case t.Err == nil:
		id.hasLedger = true
		id.ledger = t.ID
	case errors.Is(t.Err, kconn.ErrBadResponse):
		return identity{}, t.Err
	}
	return id, nil
}

// ledgerName returns the name of the destination's ledger, which the view may not know yet or any more.
func (h *half) ledgerName(ctx context.Context) (string, error) {
	if h.view.Fresh() && !h.view.Gone() {
		return h.view.Name(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	name, err := ledger.Locate(ctx, h.client)
	return cmp.Or(name, h.view.Name()), err
}

// mirrorTopicRemains reports whether the cluster may still have one of the known
// mirror topics. Then only the ledger was lost, and Lockstep must not forget what
// it knows: it would show that topic's physical offsets to clients.
func (h *half) mirrorTopicRemains(ctx context.Context, now identity, ids map[string]ledger.ID) bool {
	md, err := h.metadata(ctx, append(slices.Collect(maps.Keys(h.view.Topics())), h.view.Name())...)
	return err != nil || slices.ContainsFunc(md.Topics.Sorted(), func(t kadm.TopicDetail) bool {
		switch {
		case t.Err != nil:
			return !ask.Absent(t.Err)
		case t.Topic == h.view.Name():
			return false
		}
		was, ok := ids[t.Topic]
		if !ok { // it came after the last look, by the old ledger or by a new one
			return !now.hasLedger || h.lostRecord(t.Topic) || !h.view.Fresh()
		}
		return was.IsZero() || was == ledger.ID(t.ID)
	})
}

// lostRecord reports whether a topic has a partition that the ledger no longer describes.
func (h *half) lostRecord(topic string) (lost bool) {
	h.view.EachOf(topic, func(p *ledger.Partition) { lost = lost || p.Err != nil })
	return lost
}

// mirrorTopics remembers the mirror topics' ids in the known cluster.
type mirrorTopics struct {
	version uint64
	ids     map[string]ledger.ID
}

func (m *mirrorTopics) follow(v *ledger.View) {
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

// metadata asks the destination about some topics.
func (h *half) metadata(ctx context.Context, topics ...string) (*ask.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	md, err := ask.Topics(ctx, h.client, topics...)
	if err == nil && len(md.Brokers) == 0 {
		err = errors.New("the broker's metadata is incomplete")
	}
	return md, err
}
