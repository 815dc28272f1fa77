// Package txnnote has the ledger notes that let transactional producers continue after a switch (W5).
//
// The instance that runs a switch stores a [Snapshot] of the transactional ids before the switch is decided. The first front that gets a
// request from a moved producer calls InitProducerId for its transactional id on the new cluster, and stores the result as an [Adoption].
// From then on, every instance puts the new producer id and epoch into that producer's requests.
//
// txnnote.go has the rules, and store.go reads and writes the notes. producer_init.go and producer_init_writer.go store what a failover
// needs on the cluster that would survive.
package txnnote

import (
	"cmp"
	"math"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// Identity is a producer id with its producer epoch. After a switch, a transactional producer keeps using its old Identity, and the proxy
// translates it to the Identity that the new cluster has issued.
type Identity struct {
	ID    int64 `json:"id"`
	Epoch int16 `json:"epoch"`
}

// IdentityOf returns the producer id and epoch of a transactional id's holder.
func IdentityOf(h *producers.Holder) Identity { return Identity{h.ProducerID, h.Epoch} }

// These bits turn a producer id into an alias, which a client gets if the real id could be confused with a moved producer's id. They lie
// above the ids that brokers issue, and within what a JavaScript number can hold.
const (
	aliasBit       = 1 << 52
	secondAliasBit = 1 << 51 // is set only together with aliasBit
)

// WithoutAlias returns the identity that the broker issued. It reverses [IDState.ClientIdentity].
func (i Identity) WithoutAlias() Identity {
	if i.ID&aliasBit != 0 {
		i.ID &^= aliasBit | secondAliasBit
	}
	return i
}

// Sequences holds one producer's sequence number for each topic and partition. It is used to translate a moved producer's sequence numbers
// to those that the new cluster expects. A missing entry means 0.
type Sequences map[string]map[int32]int32

// Add adds n to a partition's sequence number. Sequence numbers wrap at 2^31.
func (s Sequences) Add(topic string, partition, n int32) {
	if s[topic] == nil {
		s[topic] = map[int32]int32{}
	}
	s[topic][partition] = (s[topic][partition] + n) & math.MaxInt32
}

// Snapshot is the ledger note with the state of the transactional ids at the moment when a switch moved the clients to a cluster. Fronts
// use it to let moved transactional producers continue, and to keep their predecessors fenced.
type Snapshot struct {
	Attempt int64     `json:"attempt"`
	At      time.Time `json:"at"`
	// RemoteUnknown means that the cluster that the clients left did not describe its transactional ids.
	RemoteUnknown bool               `json:"blind,omitempty"`
	IDs           map[string]IDState `json:"ids,omitempty"`
}

// SetLocalUnknown marks that the new cluster did not describe its transactional ids either, so no [IDState] has a Local holder. The flag is
// stored as an entry in IDs, because earlier releases could not read a new field. The entry has the empty transactional id, which no
// producer can use.
func (s *Snapshot) SetLocalUnknown() { s.IDs[""] = IDState{} }

// maxClockSkew allows for the difference between the clocks of Lockstep and the brokers.
const maxClockSkew = 2 * time.Second

// HeldBeforeSwitch reports whether now, the current holder of a transactional id, already held the id before the switch. That is so if its
// last transaction began before the switch. The result is always false unless [Snapshot.SetLocalUnknown] was called. If it is true, the
// caller uses now in place of the missing [IDState.Local].
func (s *Snapshot) HeldBeforeSwitch(now *producers.Holder) bool {
	if _, unseen := s.IDs[""]; !unseen || now == nil {
		// Either the holders at the switch are known, because [Snapshot.SetLocalUnknown] was not called, or the id has no holder now.
		return false
	}
	// StartMillis is when the holder's last transaction began. It is not positive if there was none.
	return now.StartMillis > 0 && now.StartMillis < s.At.Add(-maxClockSkew).UnixMilli()
}

// IDState is the state of one transactional id at a switch. It says which producers held the id on the two clusters, and which producer id,
// epoch and sequence numbers the moving producer uses. The proxy needs it to let that producer continue on the new cluster, and to fence
// its predecessors.
type IDState struct {
	// Local is the id's holder on this cluster before the switch. Newest is the id's latest holder on any cluster.
	Local  *producers.Holder `json:"here,omitempty"`
	Newest *producers.Holder `json:"there,omitempty"`
	// Client is the identity that the moving producer sends in its requests. It is nil if no producer is known to be moving.
	Client *Identity `json:"client,omitempty"`
	// Next holds the producer's next sequence number for each partition. This cluster's brokers expect 0 instead of these numbers.
	Next Sequences `json:"next,omitempty"`
	// Partial means that the sequence number of a partition that is missing from Next may not be 0. The number is then learnt from the
	// producer's first batch to that partition.
	Partial bool `json:"partial,omitempty"`
	// MustAbort means that the producer's transaction was left open at the switch, or may have been. The producer must abort it.
	MustAbort bool `json:"broken,omitempty"`
	// ReplacesLocal means that the moving producer is a successor of the producer in Local.
	ReplacesLocal bool `json:"replaced,omitempty"`

	formerClient *Identity // the value of Client before [IDState.AfterAdoption] replaced it
}

// Adoption is the ledger note that pairs a moved transactional producer's old producer id and epoch with those that the new cluster has
// issued for its transactional id. Every instance uses it to translate the producer's requests.
type Adoption struct {
	Client Identity `json:"client"`
	Broker Identity `json:"broker"`
	// Aborted means that the producer had to abort its transaction. Its next sequence numbers are then unknown, because clients differ in
	// how they count failed batches.
	Aborted bool `json:"aborted,omitempty"`
}

// AfterAdoption returns the state of the transactional id after the new cluster has issued a producer id for the moved producer, as a
// describes.
func (p IDState) AfterAdoption(a Adoption) IDState {
	p.formerClient = p.Client
	p.Client = &a.Client
	if a.Aborted {
		p.Next = nil
		p.Partial = true
	}
	return p
}

// mayBeInUse reports whether the moved producer, or one of its predecessors, may send identity i in its requests.
func (p IDState) mayBeInUse(i Identity) bool {
	covers := func(c *Identity) bool { return c != nil && i.ID == c.ID && i.Epoch <= c.Epoch }
	return covers(p.Client) || covers(p.formerClient)
}

// ClientIdentity returns the producer id and epoch to send to a producer, in place of those that this cluster's coordinator has issued
// (given). Both clusters count producer ids from 0, so given could be mistaken for the identity of the producer that moved in the switch.
// In that case a high bit is set in the producer id, as an alias. Otherwise no successor could fence the moved producer.
func (p IDState) ClientIdentity(given Identity) Identity {
	if p.mayBeInUse(given) {
		given.ID |= aliasBit
	}
	if p.mayBeInUse(given) {
		// The moved producer has used both the id and its alias, and this cluster has lost its data and counts epochs from 0 again.
		given.ID |= secondAliasBit
	}
	return given
}

// Outdated reports whether an identity belongs to a predecessor of the producer that moved in the switch, and so must be fenced. This
// cluster's coordinator can't detect that, and may even consider the identity valid.
func (p IDState) Outdated(i Identity) bool {
	if p.Client == nil || i == *p.Client {
		return false
	}

	at := i.WithoutAlias()
	switch {
	case at != i && i.ID == p.Client.ID:
		// The id has an alias bit (see [IDState.ClientIdentity]), so it doesn't belong to the earlier holder on this cluster.
		return p.mayBeInUse(i)
	case p.mayBeInUse(i):
		return true // The identity has one of the moved producer's ids, and its epoch is not later than that producer's.
	case !p.ReplacesLocal || p.Local == nil:
		return false // The moved producer has not replaced an earlier holder of the transactional id on this cluster.
	}
	// The producer that held the transactional id on this cluster before the switch is outdated, as are its earlier epochs.
	return at.ID == p.Local.ProducerID && at.Epoch <= p.Local.Epoch
}

// Superseded reports whether i belongs to a predecessor of the moved producer on the old cluster: i has the same producer id, but an
// earlier epoch. [IDState.Outdated] can miss such predecessors, because the moved producer may still send an id from before an earlier
// switch.
//
// The result is valid only until a producer initialises the transactional id on this cluster, because this cluster may issue the same
// producer id.
func (p IDState) Superseded(i Identity) bool {
	return p.Newest != nil && i.WithoutAlias().ID == p.Newest.ProducerID && i.Epoch < p.Newest.Epoch
}

// OldClusterState collects what is known about one transactional id on the cluster that the clients leave in a switch. The switch computes
// from it the [IDState] with which the id's producer continues on the new cluster.
type OldClusterState struct {
	Holder   *producers.Holder // nil if the old cluster doesn't know the id, or is lost
	Lost     bool
	Written  Sequences // how many records the holder has written to each partition under its current epoch
	Before   IDState   // the id's state at the earlier switch that moved the clients to the old cluster
	Adoption *Adoption
	First    Sequences // the sequence numbers of the moved producer's first batches on the old cluster, where they had to be learnt

	// [OldClusterState.ApplyInits] sets these fields.
	started                 *Identity
	timeout, earlierTimeout int32
}

// noProducerID is a producer id that no broker issues.
const noProducerID = math.MaxInt64

// newStateAfterLoss is NewState for an old cluster that is lost. The producer may have raised its epoch since the last ledger note, so the
// epoch in the result's Client is only a lower bound.
func (l OldClusterState) newStateAfterLoss(local *producers.Holder) IDState {
	was := l.Before
	p := IDState{Local: local, Client: was.Client}
	remote := Identity{ID: noProducerID}
	switch {
	case l.started != nil:
		p.Client = l.started
		remote = l.started.WithoutAlias()
	case l.Adoption != nil:
		p.Client = &l.Adoption.Client
		remote = l.Adoption.Broker
	}
	timeout := cmp.Or(l.timeout, producers.Handover{Local: local, Remote: was.Newest}.TimeoutMillis(), l.earlierTimeout)
	if p.Client == nil && cmp.Or(l.timeout, l.earlierTimeout) == 0 {
		return p
	}
	p.Newest = &producers.Holder{ProducerID: remote.ID, Epoch: remote.Epoch, TimeoutMillis: timeout}
	p.MustAbort = p.Client != nil
	switch {
	case local == nil, p.Client == nil:
	case p.Client.WithoutAlias().ID != local.ProducerID:
		// The moving producer is not the one that holds the transactional id on this cluster (local). It is local's successor if it is
		// known to have called InitProducerId on the lost cluster (started). It is also the successor if local has been idle since the
		// clients left this cluster. In both cases, local must be fenced.
		p.ReplacesLocal = l.started != nil || was.idleSince(local)
	case l.started != nil && *l.started != remote:
		// Both clusters have issued the same producer id, and only the alias distinguishes the two producers.
		p.ReplacesLocal = was.Client != nil && *was.Client == IdentityOf(local)
	}
	return p
}

// idleSince reports whether no transaction was left open at the switch that p describes, and the holder has begun none since.
func (p IDState) idleSince(h *producers.Holder) bool {
	return !p.MustAbort && p.Newest != nil && h.StartMillis <= p.Newest.StartMillis
}

// NewState returns the transactional id's state on the cluster that the clients move to. local is the id's holder on that cluster, or nil.
func (l OldClusterState) NewState(local *producers.Holder) IDState {
	was, h := l.Before, l.Holder
	p := IDState{Local: local, Newest: h, ReplacesLocal: was.Client != nil}
	switch {
	case l.Lost:
		return l.newStateAfterLoss(local)
	case !(producers.Handover{Local: was.Local}).UsedSinceSwitch(h): // No producer has used the id on the old cluster since the previous switch.
		p.Newest = was.Newest
		p.Client = was.Client
		p.MustAbort = was.MustAbort
		p.ReplacesLocal = false
		p.Next = was.Next
		p.Partial = was.Partial
	case l.Adoption != nil && l.Adoption.Broker == IdentityOf(h):
		was = was.AfterAdoption(*l.Adoption)
		p.Client = was.Client
		p.MustAbort = h.Open()
		p.ReplacesLocal = true
		p.Next = sum(was.Next, l.First, l.Written)
		p.Partial = was.Partial
	default:
		if l.Adoption != nil {
			was = was.AfterAdoption(*l.Adoption)
		}
		p.Client = new(was.ClientIdentity(IdentityOf(h)))
		p.Next = l.Written
		p.MustAbort = h.Open()
	}
	if p.Newest == nil {
		return IDState{Local: local}
	}
	if local != nil && !p.ReplacesLocal && p.Newest.StartMillis > 0 {
		if local.StartMillis > p.Newest.StartMillis { // A later producer uses the id on the new cluster, and must not be fenced.
			return IDState{Local: local, Newest: p.Newest}
		}
		p.ReplacesLocal = local.StartMillis < p.Newest.StartMillis
	}
	if p.MustAbort {
		// After the abort, the producer's sequence numbers are unknown, because clients differ in how they count failed batches.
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
