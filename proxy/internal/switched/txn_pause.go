package switched

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// addsItsPartitions is the first version of Produce that needs no AddPartitionsToTxn before it (KIP-890).
const addsItsPartitions = 12

// MayBegin reports whether a request of this API can be the first of a transaction. InitProducerId can't. It must not
// wait either, because Flink calls it between the flush of one transaction and the commit.
func MayBegin(key, version int16) bool {
	switch key {
	case protocol.KeyProduce:
		return version >= addsItsPartitions
	case protocol.KeyTxnOffsetCommit:
		return version >= ownEpochs
	case protocol.KeyAddPartitionsToTxn:
		return version < 4 // later versions are for brokers
	}
	return key == protocol.KeyAddOffsetsToTxn
}

// PeekID returns the transactional id at the start of a request for which MayBegin holds, or "" if it is null. ok is
// false if start ends before the id does.
func PeekID(start []byte) (id string, ok bool) {
	hdr, err := protocol.ParseRequestHeader(start)
	if err != nil {
		return "", false
	}
	r := kbin.Reader{Src: start[hdr.HeaderLen:]}
	id = readID(hdr, &r)
	return id, r.Ok()
}

// Hold tells which requests may pass while a front lets no transaction begin. It is safe for concurrent use.
type Hold struct {
	Coordinators

	turn   turn.Turn
	open   []string // the ids with an open transaction
	listed time.Time
}

const (
	// listLife is how long all waiting requests share one list of the open transactions.
	listLife = 100 * time.Millisecond
	// commitSkew is how far apart the subtasks of a sink are taken to commit one checkpoint.
	commitSkew = time.Second
)

// Await returns true when a request with this transactional id may pass, because its transaction is open, or an open one
// can't end without it. Only the coordinators know that, as the producer's other connections may lead through other
// instances. If they don't tell, the request may pass too. Await returns false when ctx ends.
func (h *Hold) Await(ctx context.Context, id string) bool {
	// Each subtask of a Flink sink has its own transactions. They are committed only when all subtasks have written their records for a
	// checkpoint, so one transaction may have to begin before another can end.
	sink, isSink := producers.SinkOf(id)
	unneeded := time.Now()
	for pauses := backoff.New(10*time.Millisecond, 500*time.Millisecond); ; {
		all, err := h.describe(ctx, id)
		now, need := all[id], producers.Unneeded
		if isSink && now != nil && now.State == "Empty" {
			need = sink.NeededBy(h.openIDs(ctx), now.Epoch)
		}
		if need == producers.Unneeded {
			unneeded = time.Now()
		}
		refused, ok := errors.AsType[*kerr.Error](err)
		switch {
		case now.Open():
			// The request belongs to a transaction that is open, and that must be able to end.
			return ctx.Err() == nil
		case need == producers.Needed:
			// A sink's open transaction can't end before this one has begun, so the switch would wait for it in vain (W18).
			return ctx.Err() == nil
		case time.Since(unneeded) > commitSkew:
			// Other subtasks of the sink have open transactions, and this one has none. That has lasted longer than they take to commit
			// one checkpoint, so they are taken to wait for this one.
			return ctx.Err() == nil
		case err != nil && (!ok || !refused.Retriable):
			// The coordinator can't be asked, and a retry won't help. The request passes, because its transaction may be open.
			return ctx.Err() == nil
		}
		if !pauses.Sleep(ctx) {
			return false
		}
	}
}

func (h *Hold) openIDs(ctx context.Context) []string {
	if h.turn.Take(ctx) != nil {
		return nil
	}
	defer h.turn.End()
	if time.Since(h.listed) > listLife {
		ctx, cancel := context.WithTimeout(ctx, coordinatorWait)
		defer cancel()
		listed, _ := kadm.NewClient(h.Client()).ListTransactions(ctx, nil, []string{"Ongoing"}) // the next round asks again
		h.open = listed.TransactionalIDs()
		h.listed = time.Now()
	}
	return h.open
}
