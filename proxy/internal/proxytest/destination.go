package proxytest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Destination is a simulated destination cluster for the proxy's tests. It consists of a simulated broker, and a fake ledger that describes
// the broker's mirrored topics.
type Destination struct {
	View   *View
	Broker *Broker
}

// NewDestination returns a destination without topics, whose fake ledger reports that it is up to date.
func NewDestination(t require.TestingT) *Destination {
	return &Destination{
		Broker: newBroker(t),
		View:   &View{IsFresh: true, Topics: map[string]bool{}, IDs: map[[16]byte]string{}, Parts: map[partkey.Key]*ledger.Partition{}},
	}
}

// Mirror registers a partition as mirrored in the fake ledger, with l as its mapping from the broker's offsets to the offsets that clients
// see.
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

// SetTopicID gives a topic an id that ends in the byte n, and returns the id. The topic may be mirrored or ordinary.
func (b *Destination) SetTopicID(topic string, n byte) [16]byte {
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

// Mirroring returns a destination with one mirrored partition that ends at offset 12. The source's leader epochs 3, 5 and 7 begin at the
// offsets 0, 4 and 9. Clients see the leader epoch 15: the broker's epoch 5, plus 10 that the proxy adds.
func Mirroring(t *testing.T) (*Destination, *History) {
	b := NewDestination(t)
	h := NewHistory(t, b.Broker.Part("m", 0))
	h.Append(4, 0)
	h.SourceEpoch = 5
	h.Append(5, 0)
	h.SourceEpoch = 7
	h.Append(3, 0)
	b.Mirror("m", 0, h.Log).Checkpoint = h.Checkpoint()
	return b, h
}

// Stopped is like Mirroring, but the partition has failed over at the offset that clients see as 12.
//
// Clients' writes begin at the broker's offset 15, because two hidden batches come first: a batch of two records that bypassed Lockstep,
// and a batch that marks the failover. The broker's leader epoch is 5, and the proxy adds 10 + 100 to it.
func Stopped(t *testing.T) (*Destination, *History) {
	b, h := Mirroring(t)
	h.WriteDirectly(2)
	h.FailOverLegacy(0, 100)
	h.Publish(b)
	require.EqualValues(t, 15, h.Log.Open().PStart)
	require.EqualValues(t, 12, h.Log.Open().VStart)
	return b, h
}
