package producers

import (
	"strconv"
	"strings"
)

// FlinkID is a transactional id in the format of Flink's Kafka sink, PREFIX-SUBTASK-NUMBER (TransactionalIdFactory), parsed into its parts.
// Such a sink needs special treatment in a switch, because it can't repeat a transaction. It uses one id for each transaction, and commits
// the transactions of all subtasks when a Flink checkpoint is complete.
//
// A producer that is not Flink's may have an id of this format too. So Lockstep may rely on the format only to let a transaction begin, or
// to make the refusal of a request final.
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

// Dependency says whether an open transaction of a Flink job can end only after a certain new transaction has begun. Before a switch,
// fronts make new transactions wait while the open ones end. A new transaction on which an open one depends must be exempt from that wait.
type Dependency uint8

// These values say whether an open transaction needs the new transaction.
const (
	Unneeded Dependency = iota
	// Likely means that an open transaction probably needs the new transaction. If repeated checks keep giving this result, the need is
	// certain, because all subtasks commit at almost the same time.
	Likely
	Needed
)

// NeededBy reports whether one of the open transactions can end only after the transaction with id s has begun (W18). An idle subtask may
// get its first record at any time, and no Flink checkpoint completes before that record is written. epoch is the producer epoch of s.
func (s FlinkID) NeededBy(open []string, epoch int16) Dependency {
	var sibling, own bool
	for _, id := range open {
		o, ok := ParseFlinkID(id)
		if !ok {
			continue
		}

		// At producer epoch 0, the transactional id is in use for the first time. Its Number is then a Flink checkpoint's number, which all
		// sinks of a job share. If the switch made a needed transaction wait, the open transaction would never end.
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
