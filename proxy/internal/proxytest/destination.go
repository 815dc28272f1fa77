package proxytest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Destination is a simulated broker together with the ledger that describes it.
type Destination struct {
	View   *View
	Broker *Broker
}

// NewDestination returns a destination without topics, whose view is fresh.
func NewDestination(t require.TestingT) *Destination {
	return &Destination{
		Broker: newSim(t),
		View:   &View{IsFresh: true, Topics: map[string]bool{}, IDs: map[[16]byte]string{}, Parts: map[partkey.Key]*ledger.Partition{}},
	}
}

// Mirror makes a topic's partition a mirror's, with this log.
func (b *Destination) Mirror(topic string, p int32, l *epoch.Log) *ledger.Partition {
	if !b.View.Topics[topic] {
		b.View.Topics[topic] = true
		b.View.Version++
	}
	rec := &ledger.PartitionState{Mirror: "dc1", Topic: topic, Partition: p, State: epoch.StateMirroring, Lineage: "a", Log: *l}
	lp := &ledger.Partition{Topic: topic, Partition: p, Record: rec, Log: &rec.Log, Live: &ledger.LocalState{}}
	if old := b.View.Parts[partkey.Of(topic, p)]; old != nil {
		lp.Checkpoint = old.Checkpoint
		lp.Live = old.Live
		rec.TopicID = old.Record.TopicID
		rec.State = old.Record.State
	}
	b.View.Parts[partkey.Of(topic, p)] = lp
	return lp
}

// ID gives a mirror topic or another one its topic id.
func (b *Destination) ID(topic string, n byte) [16]byte {
	id := [16]byte{15: n}
	b.Broker.IDs[id] = topic
	if b.View.Topics[topic] {
		b.View.IDs[id] = topic
		for k, p := range b.View.Parts {
			if k.Topic == topic {
				p.Record.TopicID = id
			}
		}
	}
	return id
}

// Mirroring is a partition with chain {3@0, 5@4, 7@9}, end 12, shown epoch
// 5 + 10.
func Mirroring(t *testing.T) (*Destination, *History) {
	b := NewDestination(t)
	h := NewHistory(t, b.Broker.Part("m", 0))
	h.Append(4, 0)
	h.Src = 5
	h.Append(5, 0)
	h.Src = 7
	h.Append(3, 0)
	b.Mirror("m", 0, h.Log).Checkpoint = h.Checkpoint()
	return b, h
}

// Stopped is like Mirroring, but stopped at virtual offset 12: physically there are
// a foreign batch and the span-opening one before it, so the native span begins at p 15. Physical epoch 5, bump 10 +
// 100.
func Stopped(t *testing.T) (*Destination, *History) {
	b, h := Mirroring(t)
	h.Foreign(2)
	h.Stop(0, 100)
	h.Show(b)
	require.EqualValues(t, 15, h.Log.Open().PStart)
	require.EqualValues(t, 12, h.Log.Open().VStart)
	return b, h
}
