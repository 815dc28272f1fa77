package proxy

import (
	"bytes"
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// A front stores in the other cluster's ledger which producer has initialised a transactional id, and with which timeout. As a result, a
// fenced producer stays fenced after a failover, and the other producers keep their timeouts (W32).

// initRecorder stores the InitProducerId requests of one cluster's clients in the other cluster's ledger, so that producer fencing and
// transaction timeouts survive a failover. It covers the time since the clients last moved to their cluster. A nil initRecorder stores
// nothing.
type initRecorder struct {
	writer  *txnnote.InitWriter
	movedAt time.Time
}

// newInitRecorder returns the recorder for the InitProducerId requests of one cluster's clients. It returns nil if clients can't fail over
// from that cluster. snapshot describes the switch that has moved the clients to the cluster, and may be nil.
func (f *Front) newInitRecorder(side epoch.Side, snapshot *txnnote.Snapshot) *initRecorder {
	other := f.ledgerOf(side.Other())
	if f.sourceLedger == nil && side != epoch.SideSource {
		// The source has no ledger, and clients on the destination can't fail over to such a source.
		return nil
	}
	if other.view == nil || other.writer == nil {
		// The proxy can't read or can't write the other cluster's ledger, so it has nowhere to store the requests.
		return nil
	}

	// The requests are stored under the mirror's name, even for a wave's clients, because all waves share the transaction coordinators.
	t := &initRecorder{writer: &txnnote.InitWriter{Store: other.txnStore(f.root().mirror), Go: f.p.background, Log: f.p.log}}
	if snapshot != nil {
		t.movedAt = snapshot.At
	}
	return t
}

func (t *initRecorder) store(entry txnnote.ProducerInit) (stored <-chan struct{}) {
	if t == nil {
		return nil
	}
	entry.At = time.Now().UTC()
	entry.SwitchedAt = t.movedAt
	return t.writer.Enqueue(entry)
}

// storeMove stores in both clusters' ledgers when the clients moved to the given cluster. The snapshot's list of transactional ids is
// stored only on the former cluster. A later failover back to that cluster needs the list, even if the given cluster is lost. The caller
// holds f.mu, and is about to pass the clients to the given cluster.
func (f *Front) storeMove(side epoch.Side, snapshot *txnnote.Snapshot) {
	if f.sourceLedger == nil || snapshot == nil {
		return
	}
	current := func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.routing.Load().route.side == side
	}
	for to, s := range map[epoch.Side]txnnote.Snapshot{side: {At: snapshot.At}, side.Other(): *snapshot} {
		if store := f.ledgerOf(to).txnStore(f.mirror); store.View != nil && store.Writer != nil {
			f.p.background(func(ctx context.Context) { store.PutLatestSnapshot(ctx, f.p.log, s, current) })
		}
	}
}

// handle passes an InitProducerId to the wrapped request handler. If the producer is transactional, the result is stored in the other
// cluster's ledger, so that producer fencing survives a failover.
func (t *initRecorder) handle(x *exchange, inner requestHandler) {
	q := kmsg.NewPtrInitProducerIDRequest()
	if protocol.DecodeBody(x.hdr.Version, x.frame[x.hdr.HeaderLen:], q) != nil || q.TransactionalID == nil {
		handleOrForward(x, inner)
		return
	}
	handleOrForward(&initExchange{exchange: x, recorder: t, q: q}, inner)
}

func handleOrForward(x virtual.Exchange, h requestHandler) {
	if peek, ok := h.(framePeeker); h.Intercepts(x.Header()) && (!ok || peek.NeedsHandler(x.Header(), x.Frame())) {
		h.Handle(x)
	} else {
		x.Forward()
	}
}

// initExchange wraps the handling of one InitProducerId request. It intercepts the response, to store the transactional id, its timeout and
// the new producer id and epoch in the other cluster's ledger. After a failover, that entry keeps older producers fenced.
type initExchange struct {
	*exchange
	recorder *initRecorder
	q        *kmsg.InitProducerIDRequest
}

func (t *initExchange) Forward() {
	t.SendFrame(t.hdr.Key, t.hdr.Version, [][]byte{t.frame[t.hdr.HeaderLen:]}, func(response []byte, err error) {
		if err == nil { // after an error, the connection is closed
			t.Reply([][]byte{response})
		}
	})
}

// Reply sends the InitProducerId response. It also stores the producer in the ledger of the cluster to which the clients would fail over.
//
// Once a new producer has the response, it assumes that all earlier producers with its transactional id are fenced. After a failover, only
// the ledger entry guarantees that. So if zero_loss protects transactions, the response to a new producer waits until the entry is stored.
func (t *initExchange) Reply(body [][]byte) {
	x := t.exchange
	response := bytes.Join(body, nil)
	r := kmsg.NewPtrInitProducerIDResponse()
	if protocol.DecodeBody(x.hdr.Version, response, r) != nil || r.ErrorCode != 0 {
		x.Reply([][]byte{response})
		return
	}
	n := txnnote.ProducerInit{ID: *t.q.TransactionalID, TimeoutMillis: t.q.TransactionTimeoutMillis}
	if t.q.ProducerID < 0 {
		n.Started = &txnnote.Identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}
	}
	stored := t.recorder.store(n)
	d, ok := x.s.route.policy.(zeroloss.TxnRecorder)
	if n.Started == nil || !ok || !d.Decides() {
		x.Reply([][]byte{response})
		return
	}
	refusal := (&kmsg.InitProducerIDResponse{
		Version:       r.Version,
		ErrorCode:     kerr.CoordinatorNotAvailable.Code,
		ProducerID:    -1,
		ProducerEpoch: -1,
	}).AppendTo(nil)
	started := x.s.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, journalLimit)
		defer cancel()
		if !d.Await(ctx, stored) {
			response = refusal
		}
		x.Post(func() { x.Reply([][]byte{response}) })
	})
	if !started {
		x.Reply([][]byte{refusal})
	}
}
