package zeroloss

import "github.com/lockstep-kafka/lockstep/internal/kafka/partkey"

// Entry is one message in the zero-loss journal, the topic through which instances share how far the protected topics are copied. The
// writer sets one field, and may set Drop in addition. Any entry may be appended late or twice.
type Entry struct {
	Progress []Progress `json:"marks,omitempty"`
	Takeover *Takeover  `json:"claim,omitempty"`
	// CompareRequests lists partitions whose copy must be compared with the source again. If a listed partition is not mirrored yet, the
	// mirror looks for new partitions.
	CompareRequests []partkey.Key `json:"asks,omitempty"`
	Status          *FrontStatus  `json:"word,omitempty"`
	Gone            *FrontStatus  `json:"gone,omitempty"` // the last status of a front that is no longer registered in a ledger
	Activation      *Activation   `json:"begin,omitempty"`
	// Drop lists topics that are to be removed from the journal's state. Such a topic has been deleted from both clusters, or has moved to
	// the destination with its wave.
	Drop []string `json:"drop,omitempty"`
	// Close makes fronts ignore the further progress reports of every instance that mirrors a partition now, by invalidating each
	// [Takeover]. A failover sets Close before it works out what was lost, so that fronts acknowledge and show no further records
	// afterwards.
	Close bool `json:"close,omitempty"`

	// The following fields are for zero_loss.transactions.
	Step   *TxnStep `json:"step,omitempty"`
	Forget *Forget  `json:"forget,omitempty"`
	Seal   *Seal    `json:"seal,omitempty"`
	// Unseal undoes a [Seal], the entry by which a failover makes the journal ignore entries about transactions. Unseal is written once the
	// clients are back on the source. Its value is the current sequence number of the switch state in the destination's ledger, and only a
	// Seal with a lower number is undone.
	Unseal int64 `json:"open,omitempty"`
	// TxnsProtectedFrom declares that transactions are protected from the given position in the journal. At that position, every front was
	// holding the responses for every topic. The transactions that were open then have ended, and the destination has their markers and
	// offsets.
	TxnsProtectedFrom int64 `json:"exact,omitempty"`
}

// Takeover is the zero-loss journal entry by which an instance announces that it mirrors a partition from now on. Fronts ignore all later
// progress reports of the instances that mirrored the partition before.
//
// The previous instance might still be alive, and append a batch after the new instance has looked up where the copy ends. Such a batch is
// hidden from clients, so it must not count as copied. The new instance therefore writes its Takeover first, and looks up the end
// afterwards.
type Takeover struct {
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	Token     uint64 `json:"token"` // random, and never 0
	// History is the id of the log's history, and changes when the copy is truncated or started over. Progress that was reported under
	// another History no longer applies.
	History string `json:"history"`
}

// Progress is a report of how far one partition is copied. Records count as copied if they would survive the loss of both the source and
// the mirroring instance. That instance writes the report to the zero-loss journal, and fronts read it to decide which held responses they
// may release.
type Progress struct {
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	Token     uint64 `json:"token"`
	// Safe is the offset below which all records are in the destination's log or in its spool.
	Safe int64 `json:"safe"`
	// Stable is the offset below which every transaction has its commit or abort marker copied too, at an offset below Safe.
	Stable int64 `json:"stable"`
	// ComparedAt says how recently the copy has caught up with the source, as a position in the journal. The instance first read the
	// journal up to this position, and then looked up the source's end offset. The copy has now reached that offset.
	ComparedAt int64 `json:"upto,omitempty"`
	// Headers has the headers of idempotent producers' batches, so that a producer's retry can be recognised after a failover. A Progress
	// with Headers has no offsets. Earlier Lockstep releases lack this field, so such a Progress has no effect on them.
	Headers *Headers `json:"headers,omitempty"`
}

// FrontStatus is a front's report about itself in the zero-loss journal. It says how far the front has read the journal, and which records
// the front has acknowledged or shown to clients before they were copied. Instances use these reports to decide whether topics are
// protected, and what a failover has lost.
type FrontStatus struct {
	Front string `json:"front"` // the instance's id
	// Process is a random id that changes whenever the front forgets which records it has acknowledged or shown, as in a restart. Process
	// is empty if another instance has written the status on the front's behalf.
	Process string `json:"process,omitempty"`
	// Seen is how far the front has read the journal. From this position on, the front holds all responses that the journal requires it to
	// hold.
	Seen int64 `json:"seen,omitempty"`
	Lift Lift  `json:"lift,omitzero"` // the lifts that the front has read
	// ReleasedUncopied says that the front has acknowledged or shown records that are not copied yet.
	ReleasedUncopied bool `json:"owes,omitempty"`
	// WithoutKey says that the front's configuration lacks zero_loss, so the front can't be relied on to hold any response.
	WithoutKey bool `json:"loose,omitempty"`
	// Acks0 lists the clients that have recently written through the front with acks=0, sorted. The list is only for information.
	Acks0 []Acks0Client `json:"acks0,omitempty"`

	// FailoverClaim is the sequence number of a `switch --lost` that the front has found in a ledger, or 0. If it is set, the front has
	// stopped acknowledging and showing uncopied records. Released and KnownFronts are then filled in.
	FailoverClaim int64 `json:"final,omitempty"`
	// Released has, for each partition, the offset up to which the front has acknowledged or shown records before they were copied.
	Released Offsets `json:"released,omitempty"`
	// KnownFronts lists the fronts that this front has found in the source's ledger. The destination's ledger may lack some of them.
	KnownFronts []string `json:"knows,omitempty"`
}

// Offsets maps a topic and a partition number to an offset, such as the offset up to which a front has acknowledged writes.
type Offsets map[string]map[int32]int64

// Raise makes a partition's offset at least n.
func (o Offsets) Raise(k partkey.Key, n int64) {
	if o[k.Topic] == nil {
		o[k.Topic] = map[int32]int64{}
	}
	o[k.Topic][k.Partition] = max(o[k.Topic][k.Partition], n)
}

// Activation is the message that puts zero_loss settings into force at all fronts, or ends a lift. It is written to the zero-loss journal,
// a topic that all fronts read. It also lists the partitions whose copies must catch up before fronts begin to hold clients' responses for
// them.
type Activation struct {
	// Replaces is the journal position of the previous Activation. The entry is ignored unless that one is still in force.
	Replaces int64    `json:"after"`
	Settings Settings `json:"terms"`
	Lift     Lift     `json:"lift,omitzero"`
	// AllTopics makes the hold begin anew for every topic, as after a lift. Behind then applies to all topics. Otherwise Behind applies
	// only to the topics that the previous settings didn't protect.
	AllTopics bool `json:"anew,omitempty"`
	// Behind lists the topics that clients may have written to without the hold, each with its partition count. Fronts hold responses for a
	// partition of these topics only once its copy has caught up. Otherwise its producers would be blocked until then. For all other
	// partitions, the hold begins at once.
	Behind map[string]int32 `json:"behind,omitempty"`
	Fronts []string         `json:"fronts,omitempty"` // the fronts that may have served clients while the hold was not in force
}
