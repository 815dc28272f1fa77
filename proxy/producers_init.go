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

// A front stores in the other cluster's ledger which producer has initialised a transactional id, and with which timeout. After a failover,
// a producer that Kafka had fenced then stays fenced, and the other producers keep their timeouts (W32).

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

	// All waves share the ledger entries of their mirror, because they share the transaction coordinators.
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

// storeMove stores the time at which the clients have moved to the given cluster, in both clusters' ledgers. The ledger of the cluster that
// they have left also gets the transactional ids. The caller holds f.mu, and is about to open the front to the given cluster.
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

// handle lets the handler inner serve an InitProducerId, and has the result stored if the producer is transactional.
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

// initExchange wraps the handling of one InitProducerId request. It intercepts the response as the client will get it, to store the
// producer in the other cluster's ledger.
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

// Reply stores the producer in the other cluster's ledger, and sends the response. If zero_loss protects transactions, the response to a
// new producer waits until the producer is stored. After the response, the producer assumes that all earlier producers with its
// transactional id are fenced.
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
