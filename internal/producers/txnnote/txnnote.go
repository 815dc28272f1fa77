// Package txnnote has the ledger's notes by which transactional producers go on after a switch (W5).
//
// The instance that drives a switch stores a [Stay] before the decision. A front that meets one of its producers takes
// the transactional id on the new cluster, and stores an [Adoption]. From then on every instance puts the adopted id
// into that producer's requests. txnnote.go has the rules, and store.go reads and writes the notes. producer_init.go and
// producer_init_writer.go keep what a failover must know on the cluster that would survive.
package txnnote

import (
	"cmp"
	"math"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// Identity is a producer id with its epoch.
type Identity struct {
	ID    int64 `json:"id"`
	Epoch int16 `json:"epoch"`
}

// Of returns a holder's identity.
func Of(h *producers.Holder) Identity { return Identity{h.ProducerID, h.Epoch} }

// These bits lie above the ids that brokers give, and within what a JavaScript number can hold.
const (
	aliasBit       = 1 << 52
	secondAliasBit = 1 << 51 // is set only beside aliasBit
)

// Real undoes [Passage.Shown].
func (i Identity) Real() Identity {
	if i.ID&aliasBit != 0 {
		i.ID &^= aliasBit | secondAliasBit
	}
	return i
}

// Sequences holds a sequence number for each topic and partition. Those that it lacks are 0.
type Sequences map[string]map[int32]int32

// Add raises a partition's number. Sequences wrap at 2^31.
func (s Sequences) Add(topic string, partition, n int32) {
	if s[topic] == nil {
		s[topic] = map[int32]int32{}
	}
	s[topic][partition] = (s[topic][partition] + n) & math.MaxInt32
}

// Stay describes the transactional ids at the moment at which clients came to a cluster.
type Stay struct {
	Attempt int64     `json:"attempt"`
	At      time.Time `json:"at"`
	// Blind says that the cluster that they left did not describe its ids.
	Blind bool               `json:"blind,omitempty"`
	IDs   map[string]Passage `json:"ids,omitempty"`
}

// SetUnseen says that the cluster that clients come to did not describe its ids either, so no passage has a Here. It uses the
// empty id, which brokers refuse, because earlier releases could not read a further field.
func (s *Stay) SetUnseen() { s.IDs[""] = Passage{} }

// unseenSlack allows for the clocks of Lockstep and the brokers.
const unseenSlack = 2 * time.Second

// HeldBefore reports whether the producer that holds a transactional id now already held it before the switch, because its last
// transaction is older than that. It then stands in for a [Passage.Here] that the cluster did not describe.
func (s *Stay) HeldBefore(now *producers.Holder) bool {
	if _, unseen := s.IDs[""]; !unseen || now == nil {
		// Without the empty id of [Stay.SetUnseen], the holders at the switch are known. With a nil now, the id has no holder.
		return false
	}
	// StartMillis is when the holder's last transaction began. It is not positive if there was none.
	return now.StartMillis > 0 && now.StartMillis < s.At.Add(-unseenSlack).UnixMilli()
}

// Passage describes one transactional id.
type Passage struct {
	// Here is its holder on this cluster before the switch. There is its newest holder on any cluster.
	Here  *producers.Holder `json:"here,omitempty"`
	There *producers.Holder `json:"there,omitempty"`
	// Client is what the producer calls itself. It is nil if no producer is known to come.
	Client *Identity `json:"client,omitempty"`
	// Next has the producer's next sequences. The broker here expects 0 in their place.
	Next Sequences `json:"next,omitempty"`
	// Partial says that a partition which Next lacks may not be at 0. The producer's first batch to it tells.
	Partial bool `json:"partial,omitempty"`
	// Broken says that the producer's transaction was left open, or may have been. It must abort.
	Broken bool `json:"broken,omitempty"`
	// Replaced says that the producer is a later one than Here.
	Replaced bool `json:"replaced,omitempty"`

	expected *Identity // the Client that an adoption has replaced
}

// Adoption says under which identity a cluster knows a producer that has come from the other one.
type Adoption struct {
	Client Identity `json:"client"`
	Broker Identity `json:"broker"`
	// Aborted says that the producer has had to abort. Clients differ in how they count the batches that fail.
	Aborted bool `json:"aborted,omitempty"`
}

// After returns the passage of a producer that has been adopted.
func (p Passage) After(a Adoption) Passage {
	p.expected = p.Client
	p.Client = &a.Client
	if a.Aborted {
		p.Next = nil
		p.Partial = true
	}
	return p
}

// claimed reports whether the producer that has come, or one of its predecessors, may call itself so.
func (p Passage) claimed(i Identity) bool {
	covers := func(c *Identity) bool { return c != nil && i.ID == c.ID && i.Epoch <= c.Epoch }
	return covers(p.Client) || covers(p.expected)
}

// Shown returns what a producer is told when the coordinator here gives it an identity. Both clusters count ids from 0,
// so one that could be taken for the producer that has come gets an alias. Otherwise no successor could fence it.
func (p Passage) Shown(given Identity) Identity {
	if p.claimed(given) {
		given.ID |= aliasBit
	}
	if p.claimed(given) { // it has had both names, and this cluster has come back empty and counts its epochs anew
		given.ID |= secondAliasBit
	}
	return given
}

// Outdated reports whether an identity belongs to a predecessor of the producer that has come with the switch, and so must be fenced. The
// coordinator here can't tell, and may even know that identity as the valid one.
func (p Passage) Outdated(i Identity) bool {
	if p.Client == nil || i == *p.Client {
		return false
	}

	at := i.Real()
	switch {
	case at != i && i.ID == p.Client.ID:
		return p.claimed(i) // The id has an alias bit (see [Passage.Shown]), so it is not that of the earlier holder on this cluster.
	case p.claimed(i):
		return true // It has an id of the producer that has come, and no later epoch.
	case !p.Replaced || p.Here == nil:
		return false // No earlier producer on this cluster has lost the transactional id to the one that has come.
	}
	// The producer that held the transactional id on this cluster before the switch is outdated, as are its earlier epochs.
	return at.ID == p.Here.ProducerID && at.Epoch <= p.Here.Epoch
}

// Superseded reports whether the cluster that clients have left gave a later epoch of an identity to the producer that has come.
// That producer may still call itself by the id of an earlier stay, so [Passage.Outdated] doesn't know these predecessors. The answer
// holds only while nobody has taken the transactional id here, because this cluster may give out the same producer id.
func (p Passage) Superseded(i Identity) bool {
	return p.There != nil && i.Real().ID == p.There.ProducerID && i.Epoch < p.There.Epoch
}

// Leaving is what is known about a transactional id on the cluster that clients leave.
type Leaving struct {
	Holder   *producers.Holder // nil if that cluster doesn't know the id, or is lost
	Lost     bool
	Written  Sequences // how many records the holder has written under its epoch
	Before   Passage   // from the switch that brought the clients there
	Adoption *Adoption
	First    Sequences // those that were learned from the adopted producer's first batches

	// These come from [Leaving.Recollect].
	started                 *Identity
	timeout, earlierTimeout int32
}

// nobody is a producer id that no broker gives.
const nobody = math.MaxInt64

// fromLost returns the passage from a cluster that is lost. The producer may have raised its epoch since, so Client is only the
// least that it calls itself.
func (l Leaving) fromLost(here *producers.Holder) Passage {
	was := l.Before
	p := Passage{Here: here, Client: was.Client}
	there := Identity{ID: nobody}
	switch {
	case l.started != nil:
		p.Client = l.started
		there = l.started.Real()
	case l.Adoption != nil:
		p.Client = &l.Adoption.Client
		there = l.Adoption.Broker
	}
	timeout := cmp.Or(l.timeout, producers.Handover{Here: here, There: was.There}.TimeoutMillis(), l.earlierTimeout)
	if p.Client == nil && cmp.Or(l.timeout, l.earlierTimeout) == 0 {
		return p
	}
	p.There = &producers.Holder{ProducerID: there.ID, Epoch: there.Epoch, TimeoutMillis: timeout}
	p.Broken = p.Client != nil
	switch {
	case here == nil, p.Client == nil:
	case p.Client.Real().ID != here.ProducerID:
		// The producer that comes is not the one that holds the transactional id on this cluster. It is the later of the two if it is
		// known to have called InitProducerId on the lost cluster (started), or if the holder here has been idle since the clients left.
		// The holder here must then be fenced.
		p.Replaced = l.started != nil || was.idleSince(here)
	case l.started != nil && *l.started != there: // both clusters have the same id, and only the alias tells the two producers apart
		p.Replaced = was.Client != nil && *was.Client == Of(here)
	}
	return p
}

// idleSince reports whether no transaction was left open at the switch that p describes, and the holder has begun none since.
func (p Passage) idleSince(h *producers.Holder) bool {
	return !p.Broken && p.There != nil && h.StartMillis <= p.There.StartMillis
}

// Arrive returns the id's passage to a cluster on which here holds it.
func (l Leaving) Arrive(here *producers.Holder) Passage {
	was, h := l.Before, l.Holder
	p := Passage{Here: here, There: h, Replaced: was.Client != nil}
	switch {
	case l.Lost:
		return l.fromLost(here)
	case !(producers.Handover{Here: was.Here}).Taken(h): // no producer has used the id during the stay
		p.There = was.There
		p.Client = was.Client
		p.Broken = was.Broken
		p.Replaced = false
		p.Next = was.Next
		p.Partial = was.Partial
	case l.Adoption != nil && l.Adoption.Broker == Of(h):
		was = was.After(*l.Adoption)
		p.Client = was.Client
		p.Broken = h.Open()
		p.Replaced = true
		p.Next = sum(was.Next, l.First, l.Written)
		p.Partial = was.Partial
	default:
		if l.Adoption != nil {
			was = was.After(*l.Adoption)
		}
		p.Client = new(was.Shown(Of(h)))
		p.Next = l.Written
		p.Broken = h.Open()
	}
	if p.There == nil {
		return Passage{Here: here}
	}
	if here != nil && !p.Replaced && p.There.StartMillis > 0 {
		if here.StartMillis > p.There.StartMillis { // a later producer uses the id here, and must not be fenced
			return Passage{Here: here, There: p.There}
		}
		p.Replaced = here.StartMillis < p.There.StartMillis
	}
	if p.Broken {
		// see Adoption.Aborted
		p.Next = nil
		p.Partial = false
	}
	return p
}

func sum(all ...Sequences) Sequences {
	out := Sequences{}
	for _, s := range all {
		for topic, partitions := range s {
			for partition, n := range partitions {
				out.Add(topic, partition, n)
			}
		}
	}
	return out
}
