package switched

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// implicitAddVersion is the first version of Produce that needs no AddPartitionsToTxn before it (KIP-890).
const implicitAddVersion = 12

// MayBeginTxn reports whether a request of this API can be the first request of a transaction. A front delays such requests before a
// switch. InitProducerId begins no transaction. It also must not be delayed, because Flink sends it between the flush of a transaction and
// the commit.
func MayBeginTxn(key, version int16) bool {
	switch key {
	case protocol.KeyProduce:
		return version >= implicitAddVersion
	case protocol.KeyTxnOffsetCommit:
		return version >= epochPerTxnVersion
	case protocol.KeyAddPartitionsToTxn:
		return version < 4 // later versions are for brokers
	}
	return key == protocol.KeyAddOffsetsToTxn
}

// PeekTxnID returns the transactional id at the start of a request for which MayBeginTxn is true, or "" if the id is null. ok is false if
// start doesn't contain the whole id.
func PeekTxnID(start []byte) (id string, ok bool) {
	hdr, err := protocol.ParseRequestHeader(start)
	if err != nil {
		return "", false
	}
	r := kbin.Reader{Src: start[hdr.HeaderLen:]}
	id = readID(hdr, &r)
	return id, r.Ok()
}

// TxnPause decides which transactional requests may pass while a front makes new transactions wait before a switch. It lets through the
// requests that open transactions need in order to end. It is safe for concurrent use.
type TxnPause struct {
	Coordinators

	listLock ctxsync.Lock
	open     []string // transactional ids that have an open transaction
	listedAt time.Time
}

const (
	// openListTTL is how long the list of open transactions is cached. All waiting requests share the list.
	openListTTL = 100 * time.Millisecond
	// commitSkew is the assumed maximum time between the first and the last subtask of a Flink sink committing the same Flink checkpoint.
	commitSkew = time.Second
)

// Await makes a request that would begin a new transaction wait before a switch, so that the open transactions can run out. It returns true
// when the request may pass, and false when ctx ends. The request may pass in these cases:
//   - Its transaction is already open.
//   - Another open transaction can't end until this transaction has begun.
//   - The query to the coordinator has failed permanently.
//
// Await must query the coordinators, because the producer's other connections may go through other instances.
func (h *TxnPause) Await(ctx context.Context, id string) bool {
	// Each subtask of a Flink sink has its own transactions. They are committed only when all subtasks have written their records for a
	// checkpoint, so one transaction may have to begin before another can end.
	sink, isSink := producers.ParseFlinkID(id)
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
			// The request belongs to an open transaction, which must be able to end.
			return ctx.Err() == nil
		case need == producers.Needed:
			// An open transaction of the sink can't end before this transaction has begun. If the request waited, the switch would wait for
			// the open transaction in vain (W18).
			return ctx.Err() == nil
		case time.Since(unneeded) > commitSkew:
			// Other subtasks of the sink have open transactions, and this subtask has none. This has lasted longer than the commit of one
			// Flink checkpoint takes, so the other subtasks are assumed to wait for this subtask.
			return ctx.Err() == nil
		case err != nil && (!ok || !refused.Retriable):
			// The query to the coordinator has failed, and a retry won't help. The request passes, because its transaction may be open.
			return ctx.Err() == nil
		}
		if !pauses.Sleep(ctx) {
			return false
		}
	}
}

func (h *TxnPause) openIDs(ctx context.Context) []string {
	if h.listLock.Acquire(ctx) != nil {
		return nil
	}
	defer h.listLock.Release()
	if time.Since(h.listedAt) > openListTTL {
		ctx, cancel := context.WithTimeout(ctx, coordinatorTimeout)
		defer cancel()
		// after an error, a later round lists the transactions again
		listed, _ := kadm.NewClient(h.Client()).ListTransactions(ctx, nil, []string{"Ongoing"})
		h.open = listed.TransactionalIDs()
		h.listedAt = time.Now()
	}
	return h.open
}
