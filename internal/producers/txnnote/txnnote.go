// Package txnnote has the ledger notes that let transactional producers continue after a switch (W5).
//
// Before a switch moves the clients, the instance that runs it stores a [Snapshot] of the transactional ids. The first front that gets a
// request from a moved producer calls InitProducerId for its transactional id on the new cluster, and stores the result as an [Adoption].
// From then on, every instance puts the new producer id and epoch into that producer's requests.
//
// txnnote.go has the rules, and store.go reads and writes the notes. producer_init.go and producer_init_writer.go prepare for a failover:
// they store the producers' InitProducerId calls in the ledger of the cluster that is not in use.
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

// Setting these bits in a producer id makes an alias of the id. Both clusters count producer ids from 0, so after a switch, a new producer
// can be issued the id that a producer from the other cluster still uses. The new producer then gets the alias instead. The bits lie above
// the ids that brokers issue, and within what a JavaScript number can hold.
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

// SetLocalUnknown marks that the cluster to which the clients move could not describe its transactional ids at the switch. [IDState.Local]
// is then missing for every id. The flag is stored as an entry in IDs, because earlier releases could not read a new field. The entry has
// the empty transactional id, which no producer can use.
func (s *Snapshot) SetLocalUnknown() { s.IDs[""] = IDState{} }

// maxClockSkew allows for the difference between the clocks of Lockstep and the brokers.
const maxClockSkew = 2 * time.Second

// HeldBeforeSwitch makes up for a switch that could not query the new cluster's transaction coordinators ([Snapshot.SetLocalUnknown]). The
// argument is such a coordinator's present entry for a transactional id. The result is true if the entry's last transaction began before
// the switch. The caller then uses the entry as the id's state at the switch ([IDState.Local]).
//
// If the switch did query the coordinators, the result is always false.
func (s *Snapshot) HeldBeforeSwitch(now *producers.Holder) bool {
	if _, unseen := s.IDs[""]; !unseen || now == nil {
		// Nothing needs to be inferred: either the snapshot already has the new cluster's entries, or the coordinator has no entry for the
		// id.
		return false
	}
	// StartMillis is when the holder's last transaction began. It is not positive if there was none.
	return now.StartMillis > 0 && now.StartMillis < s.At.Add(-maxClockSkew).UnixMilli()
}

// IDState is the state of one transactional id at a switch. It says which producers held the id on the two clusters, and which producer id,
// epoch and sequence numbers the moving producer uses. The proxy needs it to let that producer continue on the new cluster, and to fence
// its predecessors.
type IDState struct {
	// Local describes the producer that had the transactional id before the switch, on the cluster that the clients move to. Newest
	// describes the latest producer that had the id on either cluster.
	Local  *producers.Holder `json:"here,omitempty"`
	Newest *producers.Holder `json:"there,omitempty"`
	// Client is the identity that the moving producer sends in its requests. It is nil if no producer is known to be moving.
	Client *Identity `json:"client,omitempty"`
	// Next holds the producer's next sequence number for each partition. This cluster's brokers expect 0 instead of these numbers.
	Next Sequences `json:"next,omitempty"`
	// Partial means that Next may be incomplete. For a partition that Next doesn't list, the proxy learns the sequence number from the
	// producer's first batch to that partition, instead of assuming 0.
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

// AfterAdoption returns the transactional id's state, updated with an [Adoption]. An adoption means that the id's producer has arrived on
// the new cluster after the switch, and that Lockstep has obtained a new producer id for it.
func (p IDState) AfterAdoption(a Adoption) IDState {
	p.formerClient = p.Client
	p.Client = &a.Client
	if a.Aborted {
		p.Next = nil
		p.Partial = true
	}
	return p
}

// mayBeInUse reports whether the producer id and epoch in i may be in use by a producer from the other cluster. That is either the producer
// that moved in the switch, or an older, fenced producer with the same transactional id.
func (p IDState) mayBeInUse(i Identity) bool {
	covers := func(c *Identity) bool { return c != nil && i.ID == c.ID && i.Epoch <= c.Epoch }
	return covers(p.Client) || covers(p.formerClient)
}

// ClientIdentity takes the producer id and epoch that this cluster's coordinator has issued to a new producer, and returns those to send to
// the producer. They are usually the same.
//
// But both clusters count producer ids from 0, so a producer that came from the other cluster in the switch may use the same values. The
// proxy couldn't tell the two producers apart, and so couldn't fence the older one. To prevent that, the new producer gets an alias: its
// producer id with a high bit set.
func (p IDState) ClientIdentity(given Identity) Identity {
	if p.mayBeInUse(given) {
		given.ID |= aliasBit
	}
	if p.mayBeInUse(given) {
		// The alias is in use too, so a second bit is set. That happens if this cluster has lost its data, and so issues the same id and
		// epoch that it once issued to the producer that is now coming back.
		given.ID |= secondAliasBit
	}
	return given
}

// Outdated reports whether a request with the producer id and epoch in i must be fenced. It must if it comes from an older producer than
// the one that had the transactional id at the switch. This cluster's coordinator can't detect that, and may even accept the request.
func (p IDState) Outdated(i Identity) bool {
	if p.Client == nil || i == *p.Client {
		return false
	}

	at := i.WithoutAlias()
	switch {
	case at != i && i.ID == p.Client.ID:
		// The producer id has a high bit that only the proxy sets (see [IDState.ClientIdentity]). So the request is not from the producer
		// that had the transactional id on this cluster before the switch (p.Local), and only the epoch matters.
		return p.mayBeInUse(i)
	case p.mayBeInUse(i):
		// i is not what the current producer sends, but it matches that producer's present or former producer id, without a newer epoch. So
		// the request comes from an older producer.
		return true
	case !p.ReplacesLocal || p.Local == nil:
		return false // The moved producer has not replaced an earlier holder of the transactional id on this cluster.
	}
	// The producer that held the transactional id on this cluster before the switch is outdated, as are its earlier epochs.
	return at.ID == p.Local.ProducerID && at.Epoch <= p.Local.Epoch
}

// Superseded reports whether a producer had already been fenced on the old cluster. That is so if the old cluster's coordinator had the
// producer id in i with a later epoch. [IDState.Outdated] can miss this case, because it compares i with the id that the current producer
// sends. After several switches, that id can differ from the id that the old cluster's coordinator had.
//
// The result is valid only until a producer initialises the transactional id on this cluster, because this cluster may issue the same
// producer id.
func (p IDState) Superseded(i Identity) bool {
	return p.Newest != nil && i.WithoutAlias().ID == p.Newest.ProducerID && i.Epoch < p.Newest.Epoch
}

// OldClusterState collects what is known about one transactional id on the cluster that the clients leave in a switch. The switch computes
// from it the [IDState] with which the id's producer continues on the new cluster.
type OldClusterState struct {
	Holder *producers.Holder // nil if the old cluster doesn't know the id, or is lost
	Lost   bool
	// Written counts, by partition, the records that the id's current producer has written to the old cluster under its current epoch.
	Written  Sequences
	Before   IDState // the id's state at the earlier switch that moved the clients to the old cluster
	Adoption *Adoption
	// First is set only if an earlier switch brought the producer to the old cluster without knowing all its sequence numbers. It holds the
	// numbers that the proxy then learnt from the producer's first batch to each partition.
	First Sequences

	// [OldClusterState.ApplyInits] sets these fields.
	started                 *Identity
	timeout, earlierTimeout int32
}

// noProducerID is a producer id that no broker issues.
const noProducerID = math.MaxInt64

// newStateAfterLoss computes the transactional id's state for a failover, in which the cluster that the clients leave can't be queried. It
// relies on what the fronts have stored in the ledger about the id's producer. The producer may have raised its epoch since, so the epoch
// in the result's Client is only a lower bound.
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
		// This cluster's coordinator knows a different producer than the one that comes from the lost cluster. The local producer must be
		// fenced if the arriving producer is newer. That is known in two cases: the arriving producer has called InitProducerId on the lost
		// cluster, or the local producer has been idle since the clients left this cluster.
		p.ReplacesLocal = l.started != nil || was.idleSince(local)
	case l.started != nil && *l.started != remote:
		// Both clusters have issued the same producer id, so the proxy gave the producer that started on the lost cluster an altered id.
		// That producer is thus not the one that this cluster's coordinator knows. The local producer must be fenced if it is the one that
		// the earlier switch moved away.
		p.ReplacesLocal = was.Client != nil && *was.Client == IdentityOf(local)
	}
	return p
}

// idleSince reports whether the producer that h describes has been idle since the switch that p describes. The result is false if the
// producer has begun a transaction since that switch, or if a transaction was left open at the switch.
func (p IDState) idleSince(h *producers.Holder) bool {
	return !p.MustAbort && p.Newest != nil && h.StartMillis <= p.Newest.StartMillis
}

// NewState returns the transactional id's state on the cluster that the clients move to. local is the entry that this cluster's coordinator
// has for the id, or nil.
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
		if local.StartMillis > p.Newest.StartMillis {
			// The id's producer on the new cluster began a transaction more recently than its producer on the old cluster. So the new
			// cluster's producer must not be fenced.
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
