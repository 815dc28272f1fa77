package producers

// Holder describes the producer that currently has a transactional id, as a transaction coordinator reports it in DescribeTransactions. It
// is used to tell that producer from its fenced predecessors. A nil Holder means that the coordinator doesn't know the id.
type Holder struct {
	ProducerID    int64
	Epoch         int16
	State         string // as in DescribeTransactions
	StartMillis   int64  // when the latest transaction began, or -1 if none has begun since InitProducerId
	TimeoutMillis int32
}

// Open reports whether the producer has an open transaction. h may be nil.
func (h *Holder) Open() bool { return h != nil && h.State == "Ongoing" }

func (h *Holder) committed() bool { return h.State == "PrepareCommit" || h.State == "CompleteCommit" }

func (h *Holder) aborted() bool {
	return h.State == "PrepareAbort" || h.State == "CompleteAbort" || h.State == "PrepareEpochFence"
}

// fencedByLockstep reports whether the latest InitProducerId for the transactional id came from Lockstep, and not from a producer. Lockstep
// sends that request to end an open transaction.
func (h *Holder) fencedByLockstep() bool { return h.TimeoutMillis == FenceTimeoutMillis }

// hasProducerID reports whether the coordinator has t's producer id for the transactional id, with any epoch.
func (h *Holder) hasProducerID(t Txn) bool { return h != nil && h.ProducerID == t.ProducerID }

// isCurrent reports whether the producer of t still has its transactional id at this coordinator. If so, no newer producer has fenced it.
// The epochs need not be equal, because the end of a transaction may have raised the epoch without the producer's knowledge.
func (h *Holder) isCurrent(t Txn) bool {
	switch {
	case !h.hasProducerID(t) || h.Epoch < t.Epoch:
		return false // This coordinator has not given the producer its id and epoch.
	case h.Epoch == t.Epoch:
		return true
	case h.fencedByLockstep():
		return true // Lockstep has raised the epoch to end a transaction, and no new producer has started since.
	case h.Epoch-t.Epoch != 1:
		return false // The end of one transaction can't have raised the epoch by more than one.
	}
	// An abort may raise the epoch by one. A commit does so only if each transaction has its own epoch (KIP-890).
	return h.aborted() || (h.committed() && t.OwnEpoch)
}

// Handover holds the state of one transactional id at the coordinators of both clusters, at the time of a switch. The proxy uses it to
// decide whether a producer with that id has moved from the old cluster, is a zombie, or needs no help (W5).
//
// The new cluster's coordinator can't decide that. If the clients have used the new cluster before, the coordinator still has an old entry
// for the id, and may wrongly fence the moved producer. Also, both clusters count producer ids from 0. So the coordinator may accept a
// moved producer's id and epoch as its own, and commit only the second half of a transaction.
type Handover struct {
	Local, Remote *Holder // Local is from the cluster that the clients moved to, and Remote is from the cluster that they left.
	RemoteUnknown bool    // the cluster that the clients left did not respond
}

// Treatment is the proxy's decision on how to handle a transactional producer after a switch. The proxy passes the request on, makes the
// producer abort and get a new producer id, or fences it as a zombie. The decision applies until some producer has used the transactional
// id on the new cluster.
type Treatment uint8

// These are the possible treatments of a producer.
const (
	PassThrough  Treatment = iota // the coordinator's own response is correct
	Reinitialise                  // the producer aborts its transaction and gets a new producer id
	Zombie                        // a successor has replaced the producer
)

// TreatmentOf decides how to treat the producer of a request.
func (o Handover) TreatmentOf(t Txn) Treatment {
	switch {
	case t.ProducerID < 0:
		return PassThrough
	case o.Remote.isCurrent(t), o.RemoteUnknown && o.Local.hasProducerID(t):
		return Reinitialise
	case !o.Local.isCurrent(t):
		// Neither cluster's coordinator is known to have this producer as the current user of the transactional id. If a newer producer has
		// taken the id, this producer must stay fenced.
		switch {
		case o.Local.hasProducerID(t):
			return Zombie // The new cluster's coordinator has the same producer id, but with an epoch that is not this producer's.
		case o.Remote.hasProducerID(t) && o.Remote.Epoch > t.Epoch:
			return Zombie // The old cluster has given the producer id to a successor, with a later epoch.
		}
		return PassThrough
	case o.Remote != nil && o.Local.StartMillis > 0 && o.Remote.StartMillis > o.Local.StartMillis:
		return Zombie // The producer was idle while its successor ran transactions on the old cluster.
	case o.Local.Open(), o.Local.fencedByLockstep(), o.Local.Epoch != t.Epoch:
		// The producer got its producer id from the new cluster, and no other on the old cluster. But its transaction is still open or its
		// epoch has been raised, and it may have been told that the transaction is aborted. So it must start afresh.
		return Reinitialise
	}
	return PassThrough
}

// UsedSinceSwitch reports whether a producer has used the transactional id on the new cluster since the switch. now is the id's current
// state at that cluster's coordinator.
func (o Handover) UsedSinceSwitch(now *Holder) bool {
	was := o.Local
	switch {
	case now == nil, now.fencedByLockstep():
		return false
	case was == nil, now.ProducerID != was.ProducerID, now.StartMillis != was.StartMillis:
		return true
	}
	// A changed epoch normally means that a new producer has started. The exception is a transaction that was open at the switch and has
	// been aborted since, because an abort can raise the epoch too.
	return now.Epoch != was.Epoch && (!was.Open() || !now.aborted())
}

// holderOf returns the coordinator's entry for the producer of t. That is the old cluster's entry (Remote) if the producer still has its
// transactional id there, and otherwise the new cluster's entry (Local).
func (o Handover) holderOf(t Txn) *Holder {
	if o.Remote.isCurrent(t) {
		return o.Remote
	}
	return o.Local
}

// Uncommitted reports whether t, a transaction that its producer began before the switch, has certainly not been committed.
func (o Handover) Uncommitted(t Txn) bool {
	h := o.holderOf(t)
	switch {
	case o.RemoteUnknown:
		return false // The old cluster could not be queried, and may have committed the transaction.
	case !h.committed():
		return true // According to its coordinator, the producer's latest transaction is open, aborted or not begun.
	}
	// The coordinator reports that its latest transaction was committed. With KIP-890, a commit raises the epoch. So if t has the
	// coordinator's current epoch, t began after that commit, and is not committed itself.
	return t.OwnEpoch && h.Epoch == t.Epoch
}

// TimeoutMillis returns the producer's transaction timeout, or 0 if it is not known.
func (o Handover) TimeoutMillis() int32 {
	for _, h := range [...]*Holder{o.Remote, o.Local} {
		if h != nil && !h.fencedByLockstep() && h.TimeoutMillis > 0 {
			return h.TimeoutMillis
		}
	}
	return 0
}
