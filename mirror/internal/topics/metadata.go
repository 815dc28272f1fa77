package topics

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Shape is what a cluster's metadata says about a topic. ID is zero if the cluster has no topic ids.
type Shape struct {
	ID         ledger.ID
	Partitions int32
}

// Listing is one answer of a cluster. The shape is nil for a topic that the cluster lacks. sure is false if it has
// answered with an error, which proves nothing.
type Listing func(topic string) (_ *Shape, sure bool)

func listingOf(p *ask.Picture) Listing {
	return func(topic string) (*Shape, bool) {
		t := p.Topic(topic)
		if t.Err != nil {
			return nil, ask.Absent(t.Err)
		}
		return &Shape{ID: ledger.ID(t.ID), Partitions: int32(len(t.Partitions))}, true
	}
}

// compare says what a cluster's topic is to the one with the given id and number of partitions. t may be nil. Where
// either id is missing, the name has to do.
func compare(t *Shape, id ledger.ID, partitions int32) Side {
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

// witnesses holds what each broker of a cluster has said about some topics. A broker that didn't answer has nil.
type witnesses []Listing

// witnessWait bounds the questions to all brokers.
const witnessWait = 5 * time.Second

// askAll asks every broker, because a single one may not have heard of a topic yet.
func askAll(ctx context.Context, cl *kgo.Client, names []string) witnesses {
	ctx, cancel := context.WithTimeout(ctx, witnessWait)
	defer cancel()
	first, err := ask.Topics(ctx, cl)
	if err != nil {
		return nil
	}
	w := make(witnesses, len(first.Brokers))
	var asking sync.WaitGroup
	for i, b := range first.Brokers {
		asking.Go(func() {
			if p, err := ask.Topics(ctx, cl.Broker(int(b.NodeID)), names...); err == nil {
				w[i] = listingOf(p)
			}
		})
	}
	asking.Wait()
	return w
}

// of is [compare] for a whole cluster, and returns the number of partitions too. One broker proves that the topic is
// there, but only all of them prove that it is gone.
func (w witnesses) of(topic string, id ledger.ID, partitions int32) (Side, int32) {
	var found *Shape
	side, allSure := Absent, len(w) > 0
	for _, said := range w {
		if said == nil {
			allSure = false
			continue
		}
		t, sure := said(topic)
		allSure = allSure && sure
		switch compare(t, id, partitions) {
		case Absent:
		case Other:
			side = Other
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
	return side, 0
}
