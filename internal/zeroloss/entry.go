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
	// Close invalidates every [Takeover], so that all later progress reports are ignored. A failover sets Close before it reports what was
	// lost, so that fronts release no further records afterwards.
	Close bool `json:"close,omitempty"`

	// The following fields are for zero_loss.transactions.
	Step   *TxnStep `json:"step,omitempty"`
	Forget *Forget  `json:"forget,omitempty"`
	Seal   *Seal    `json:"seal,omitempty"`
	// Unseal makes the journal accept entries about transactions again after a failover. The value is the sequence number of the switch's
	// state in the destination's ledger. It ends every [Seal] with a lower number.
	Unseal int64 `json:"open,omitempty"`
	// TxnsProtectedFrom is a journal position at which all fronts held all topics. The transactions that were open at that position have
	// ended, and the destination has their markers and offsets.
	TxnsProtectedFrom int64 `json:"exact,omitempty"`
}

// Takeover is the zero-loss journal entry by which an instance announces that it mirrors a partition from now on. Fronts ignore all later
// progress reports of the instances that mirrored the partition before.
//
// The instance writes its Takeover before it reads where the copy ends. The previous instance may only have been frozen, and may still
// append a batch after that end. Such a batch is hidden from clients, so it must not be reported as copied.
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
	// ComparedAt is the journal position that the instance had read before it requested the source's end offset. The copy has reached that
	// end offset since.
	ComparedAt int64 `json:"upto,omitempty"`
	// Headers has the headers of idempotent producers' batches. They are sent in a separate Progress without offsets. Such a Progress has
	// no effect on earlier releases, which don't have this field.
	Headers *Headers `json:"headers,omitempty"`
}

// FrontStatus is a front's report about itself in the zero-loss journal: how far the front has read the journal, and which uncopied records
// it has released. Instances use these reports to decide whether topics are protected, and what a failover has lost.
type FrontStatus struct {
	Front string `json:"front"` // the instance's id
	// Process is an id that changes whenever the front forgets which records it has released. Process is empty if another instance has
	// written the status on the front's behalf.
	Process string `json:"process,omitempty"`
	// Seen is how far the front has read the journal. From this position on, the front holds all responses that the journal requires it to
	// hold.
	Seen int64 `json:"seen,omitempty"`
	Lift Lift  `json:"lift,omitzero"` // the lifts that the front has read
	// ReleasedUncopied says that the front has acknowledged or shown records that are not copied yet.
	ReleasedUncopied bool `json:"owes,omitempty"`
	// WithoutKey says that the front's configuration lacks zero_loss, so the front may hold no responses at all.
	WithoutKey bool `json:"loose,omitempty"`
	// Acks0 lists the clients that have recently written through the front with acks=0, sorted. The list is only for information.
	Acks0 []Acks0Client `json:"acks0,omitempty"`

	// FailoverClaim is the sequence number of the `switch --lost` that the front has followed, or 0. If it is set, the front releases no
	// more uncopied records, and the fields below are complete.
	FailoverClaim int64 `json:"final,omitempty"`
	// Released has, for each partition, the offset up to which the front has acknowledged or shown records before they were copied.
	Released Offsets `json:"released,omitempty"`
	// KnownFronts lists the fronts that this front has found in the source's ledger. The destination's ledger may lack some of them.
	KnownFronts []string `json:"knows,omitempty"`
}

// Offsets maps a topic and a partition number to an offset, such as the offset up to which a front has released records.
type Offsets map[string]map[int32]int64

// Raise makes a partition's offset at least n.
func (o Offsets) Raise(k partkey.Key, n int64) {
	if o[k.Topic] == nil {
		o[k.Topic] = map[int32]int64{}
	}
	o[k.Topic][k.Partition] = max(o[k.Topic][k.Partition], n)
}

// Activation is the zero-loss journal entry that puts zero_loss settings into force, or ends a lift. It also lists the partitions that must
// catch up before fronts hold their responses.
type Activation struct {
	// Replaces is the journal position of the previous Activation. The entry is ignored unless that one is still in force.
	Replaces int64    `json:"after"`
	Settings Settings `json:"terms"`
	Lift     Lift     `json:"lift,omitzero"`
	// AllTopics starts the hold over, so that Behind applies to all topics. Otherwise Behind applies only to the topics that the previous
	// settings didn't protect.
	AllTopics bool `json:"anew,omitempty"`
	// Behind has the number of partitions of each topic that clients may have written to without a hold. Such a partition is held only once
	// its copy has caught up, because its producers would otherwise be blocked until then. All other partitions are held at once.
	Behind map[string]int32 `json:"behind,omitempty"`
	Fronts []string         `json:"fronts,omitempty"` // the fronts that may have served clients while the hold was not in force
}
