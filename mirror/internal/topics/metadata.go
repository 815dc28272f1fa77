package topics

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// IDAndCount is a topic's id and partition count from a Metadata response. Lockstep compares it with the ledger to detect recreated topics
// and new partitions. ID is zero if the cluster has no topic ids.
type IDAndCount struct {
	ID         ledger.ID
	Partitions int32
}

// Listing is a function that looks up a topic in one Metadata response. It returns nil if the cluster has no such topic. sure is false if
// the response has another error for the topic, which leaves open whether the topic exists.
type Listing func(topic string) (_ *IDAndCount, sure bool)

func listingOf(p *ask.Snapshot) Listing {
	return func(topic string) (*IDAndCount, bool) {
		t := p.Topic(topic)
		if t.Err != nil {
			return nil, ask.Absent(t.Err)
		}
		return &IDAndCount{ID: ledger.ID(t.ID), Partitions: int32(len(t.Partitions))}, true
	}
}

// compare compares a cluster's topic t with the expected topic id and partition count. t is nil if the cluster has no such topic. If either
// id is missing, the topics are assumed to be the same.
func compare(t *IDAndCount, id ledger.ID, partitions int32) Presence {
	switch {
	case t == nil:
		return Absent
	case !t.ID.IsZero() && !id.IsZero() && t.ID != id:
		return Other
	case t.Partitions > partitions:
		return Grown
	}
	return Same
}

// CompareNow asks one broker for a topic, and compares it with the expected topic id and partition count. The broker's metadata may be
// outdated, so the result may explain an error, but is no reason to delete anything.
func CompareNow(ctx context.Context, cl *kgo.Client, topic string, want IDAndCount) Presence {
	now, err := ask.Topics(ctx, cl, topic)
	if err != nil {
		return Unknown
	}
	have, sure := listingOf(now)(topic)
	if !sure {
		return Unknown
	}
	return compare(have, want.ID, want.Partitions)
}

// brokerListings holds one Metadata response from each broker of a cluster, or nil for a broker that didn't respond. It is used to confirm
// with all brokers that a topic has been deleted.
type brokerListings []Listing

// brokersTimeout limits how long a query of all brokers may take.
const brokersTimeout = 5 * time.Second

// queryAllBrokers fetches the named topics' metadata from every broker, because a single broker's metadata may not include a new topic yet.
func queryAllBrokers(ctx context.Context, cl *kgo.Client, names []string) brokerListings {
	ctx, cancel := context.WithTimeout(ctx, brokersTimeout)
	defer cancel()
	first, err := ask.Topics(ctx, cl)
	if err != nil {
		return nil
	}
	w := make(brokerListings, len(first.Brokers))
	var wg sync.WaitGroup
	for i, b := range first.Brokers {
		wg.Go(func() {
			if p, err := ask.Topics(ctx, cl.Broker(int(b.NodeID)), names...); err == nil {
				w[i] = listingOf(p)
			}
		})
	}
	wg.Wait()
	return w
}

// compare is like the function [compare], but for a whole cluster, and also returns the topic's partition count. The topic exists if any
// broker lists it. The topic is gone only if all brokers confirm that.
func (w brokerListings) compare(topic string, id ledger.ID, partitions int32) (Presence, int32) {
	var found *IDAndCount
	presence, allSure := Absent, len(w) > 0
	for _, listing := range w {
		if listing == nil {
			allSure = false
			continue
		}
		t, sure := listing(topic)
		allSure = allSure && sure
		switch compare(t, id, partitions) {
		case Absent:
		case Other:
			presence = Other
		default:
			if found == nil || t.Partitions > found.Partitions {
				found = t
			}
		}
	}
	switch {
	case found != nil:
		return compare(found, id, partitions), found.Partitions
	case !allSure:
		return Unknown, 0
	}
	return presence, 0
}
