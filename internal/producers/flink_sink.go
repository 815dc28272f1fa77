package producers

import (
	"strconv"
	"strings"
)

// FlinkID is a transactional id in the format of Flink's Kafka sink, PREFIX-SUBTASK-NUMBER (TransactionalIdFactory), parsed into its parts.
// Such a sink uses one id for each transaction, and commits the transactions of all subtasks when a Flink checkpoint is complete. It needs
// special treatment in a switch, because it can't write the records of an aborted transaction again.
//
// A producer that is not Flink's may have an id of this format too. So when the proxy handles a request, it may rely on the format for only
// two decisions. One is to exempt a new transaction from the wait before a switch. The other is to refuse the request with an error that
// the client doesn't retry.
type FlinkID struct {
	Prefix  string
	Subtask uint64
	// Number is the number of the Flink checkpoint. If the sink reuses its ids (POOLING), it is an index into the subtask's pool of ids.
	Number uint64
}

// ParseFlinkID parses a transactional id. ok is false if the id doesn't have Flink's format.
func ParseFlinkID(id string) (s FlinkID, ok bool) {
	for _, field := range []*uint64{&s.Number, &s.Subtask} {
		at := strings.LastIndexByte(id, '-')
		n, err := strconv.ParseUint(id[at+1:], 10, 63)
		if at <= 0 || err != nil {
			return FlinkID{}, false
		}
		*field = n
		id = id[:at]
	}
	s.Prefix = id
	return s, true
}

// Dependency says whether a Flink job's open transactions depend on a new transaction that the job wants to begin. They can, because Flink
// commits only when all its parallel subtasks have written their records for a checkpoint.
//
// Before a switch, fronts make new transactions wait until the open ones have ended. If the open transactions depend on a new one, the new
// one must be exempt from that wait.
type Dependency uint8

// These values say whether a Flink job must be allowed to begin a new transaction before it can commit its open transactions.
const (
	Unneeded Dependency = iota
	// Likely means that a Flink job probably can't commit its open transactions until the new transaction has begun. Flink commits the
	// transactions of all its parallel subtasks at almost the same time. So if they are merely about to be committed, this result soon goes
	// away. If repeated checks keep giving it, the dependency is certain.
	Likely
	Needed
)

// NeededBy reports whether a Flink job must begin a transaction with the transactional id s before its open transactions can end (W18).
// That can happen when an idle subtask of the job gets its first record: Flink completes no checkpoint, and so commits nothing, until that
// record is written. open lists the transactional ids of the open transactions, and epoch is the producer epoch of s.
func (s FlinkID) NeededBy(open []string, epoch int16) Dependency {
	var sibling, own bool
	for _, id := range open {
		o, ok := ParseFlinkID(id)
		if !ok {
			continue
		}

		// At producer epoch 0, the transactional id s is in use for the first time. s.Number is then the number of a Flink checkpoint,
		// which all sinks of a job share. So comparing the numbers shows whether the open transaction o can end only after s has begun. In
		// that case, making s wait for the switch would keep o open for ever.
		if epoch == 0 {
			switch {
			case o.Number == s.Number:
				return Needed // The open transaction is committed only when the same checkpoint is complete.
			case o.Prefix == s.Prefix && o.Number > s.Number:
				return Needed // The sink has gone on to a later checkpoint, which this subtask has yet to reach.
			}
		}
		if o.Prefix == s.Prefix {
			sibling = true
			own = own || o.Subtask == s.Subtask
		}
	}
	if epoch > 0 && sibling && !own {
		return Likely
	}
	return Unneeded
}
