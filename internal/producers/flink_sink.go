package producers

import (
	"strconv"
	"strings"
)

// Sink is a transactional id as Flink builds it: PREFIX-SUBTASK-NUMBER (TransactionalIdFactory). Such a sink takes an id
// for each transaction, and commits those of all subtasks when a checkpoint is complete. It can't repeat one.
//
// Any producer may have such an id. So the name may only let a transaction begin, or make a refusal final.
type Sink struct {
	Prefix  string
	Subtask uint64
	// Number is that of the checkpoint. If the sink uses its ids again (POOLING), it is a place in the subtask's pool.
	Number uint64
}

// SinkOf reports whether an id has that form.
func SinkOf(id string) (s Sink, ok bool) {
	for _, field := range []*uint64{&s.Number, &s.Subtask} {
		at := strings.LastIndexByte(id, '-')
		n, err := strconv.ParseUint(id[at+1:], 10, 63)
		if at <= 0 || err != nil {
			return Sink{}, false
		}
		*field = n
		id = id[:at]
	}
	s.Prefix = id
	return s, true
}

// Need says whether an open transaction waits for one that has not begun.
type Need uint8

// These are the answers.
const (
	Unneeded Need = iota
	// Likely becomes certain if it lasts, because all subtasks commit within a moment.
	Likely
	Needed
)

// NeededBy tells whether one of the open transactions can end only after the sink's has begun (W18). The first record of
// a quiet subtask may come at any time, and no checkpoint is complete before it is written. epoch is the id's.
func (s Sink) NeededBy(open []string, epoch int16) Need {
	var sibling, own bool
	for _, id := range open {
		o, ok := SinkOf(id)
		if !ok {
			continue
		}

		// At producer epoch 0 the transactional id is used for the first time, so its Number is a checkpoint's, which all sinks of a job
		// share. A switch that made a needed transaction wait would wait in vain for the open one to end.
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
