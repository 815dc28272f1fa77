package producers

// Holder is what a coordinator says about a transactional id. A nil Holder stands for an id that it doesn't know.
type Holder struct {
	ProducerID    int64
	Epoch         int16
	State         string // as in DescribeTransactions
	StartMillis   int64  // when its newest transaction began, or -1 if none has since InitProducerId
	TimeoutMillis int32
}

// Open reports whether a transaction is under way.
func (h *Holder) Open() bool { return h != nil && h.State == "Ongoing" }

func (h *Holder) committed() bool { return h.State == "PrepareCommit" || h.State == "CompleteCommit" }

func (h *Holder) aborted() bool {
	return h.State == "PrepareAbort" || h.State == "CompleteAbort" || h.State == "PrepareEpochFence"
}

// vacant reports whether Lockstep has taken the id to end its transaction, and no producer has taken it since.
func (h *Holder) vacant() bool { return h.TimeoutMillis == FenceTimeoutMillis }

// numbers reports whether the coordinator has t's producer id for the transactional id, under any epoch.
func (h *Holder) numbers(t Txn) bool { return h != nil && h.ProducerID == t.ProducerID }

// is reports whether t's producer is the one to which the coordinator last gave the transactional id, and not a zombie. The end of a
// transaction may have raised the epoch without the producer's knowledge.
func (h *Holder) is(t Txn) bool {
	switch {
	case !h.numbers(t) || h.Epoch < t.Epoch:
		return false // This coordinator has not given the producer its id and epoch.
	case h.Epoch == t.Epoch:
		return true
	case h.vacant():
		return true // Lockstep has raised the epoch to end a transaction, and no successor has come since.
	case h.Epoch-t.Epoch != 1:
		return false // The end of one transaction doesn't explain such an epoch.
	}
	// An abort may raise the epoch by one. A commit does so only if each transaction has its own epoch (KIP-890).
	return h.aborted() || (h.committed() && t.OwnEpoch)
}

// Handover holds what both clusters said about one transactional id when clients were switched (W5).
//
// The coordinator here can't judge a producer that comes from there. It takes its own memory of an earlier stay for a
// successor. And as both clusters count from 0, it may accept the producer's id and epoch as its own, and commit the
// second half of a transaction.
type Handover struct {
	Here, There *Holder // by the coordinators of the cluster that clients came to, and of the one that they left
	Blind       bool    // the cluster that clients left did not answer
}

// Ruling says what becomes of a producer while nobody has taken its transactional id here.
type Ruling uint8

// These are the verdicts.
const (
	Stays  Ruling = iota // the coordinator's answer is right
	Moves                // it aborts its transaction and gets a new id
	Zombie               // a successor has replaced it
)

// Judge returns the verdict on a request's producer.
func (o Handover) Judge(t Txn) Ruling {
	switch {
	case t.ProducerID < 0:
		return Stays
	case o.There.is(t), o.Blind && o.Here.numbers(t):
		return Moves
	case !o.Here.is(t):
		// Neither coordinator is known to take the producer for the present holder. If it has had a successor, it must stay fenced.
		switch {
		case o.Here.numbers(t):
			return Zombie // The coordinator here has the same producer id, under an epoch that is not this producer's.
		case o.There.numbers(t) && o.There.Epoch > t.Epoch:
			return Zombie // The other cluster has given the producer id to a successor, with a later epoch.
		}
		return Stays
	case o.There != nil && o.Here.StartMillis > 0 && o.There.StartMillis > o.Here.StartMillis:
		return Zombie // it slept while its successor worked there
	case o.Here.Open(), o.Here.vacant(), o.Here.Epoch != t.Epoch:
		return Moves // it got no id there, but may have been told that its transaction is aborted
	}
	return Stays
}

// Taken reports whether a producer has used the id here since the switch. now is the coordinator's present answer.
func (o Handover) Taken(now *Holder) bool {
	was := o.Here
	switch {
	case now == nil, now.vacant():
		return false
	case was == nil, now.ProducerID != was.ProducerID, now.StartMillis != was.StartMillis:
		return true
	}
	// The abort of a transaction that was left behind raises the epoch too.
	return now.Epoch != was.Epoch && (!was.Open() || !now.aborted())
}

// own returns the entry that describes a producer that moves.
func (o Handover) own(t Txn) *Holder {
	if o.There.is(t) {
		return o.There
	}
	return o.Here
}

// Uncommitted reports whether the transaction of a producer that moves has certainly not been committed.
func (o Handover) Uncommitted(t Txn) bool {
	h := o.own(t)
	switch {
	case o.Blind:
		return false // The cluster that clients left could not be asked, and may have committed it.
	case !h.committed():
		return true // By its coordinator, the producer's newest transaction is open, aborted or not begun.
	}
	// With KIP-890 a commit raises the epoch. So if the producer has the holder's epoch, the commit was an earlier transaction's.
	return t.OwnEpoch && h.Epoch == t.Epoch
}

// TimeoutMillis returns the producer's transaction timeout, or 0 if it is not known.
func (o Handover) TimeoutMillis() int32 {
	for _, h := range [...]*Holder{o.There, o.Here} {
		if h != nil && !h.vacant() && h.TimeoutMillis > 0 {
			return h.TimeoutMillis
		}
	}
	return 0
}
