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

// A front tells the other cluster's ledger who takes a transactional id, and with which timeout. After a failover, a producer
// that was fenced then stays so, and the others keep their timeouts (W32).

// takings notes those of one stay. Nothing is noted if it is nil.
type takings struct {
	scribe *txnnote.Scribe
	stay   time.Time
}

// takingsOn returns what records the InitProducerIds of one cluster's clients in the other cluster's ledger. It returns nil if clients
// can't fail over from that side. stay describes the clients' arrival there, and may be nil.
func (f *Front) takingsOn(side epoch.Side, stay *txnnote.Stay) *takings {
	other := f.sideOf(side.Other())
	if f.twin == nil && side != epoch.SideSource {
		// A nil twin means that the source has no ledger. Clients on the destination can't fail over to such a source.
		return nil
	}
	if other.view == nil || other.writer == nil {
		// The proxy can't read or can't write the other cluster's ledger, so it has nowhere to record them.
		return nil
	}

	// All waves share the notes, as they share the coordinators.
	t := &takings{scribe: &txnnote.Scribe{Book: other.book(f.root().mirror), Go: f.p.background, Log: f.p.log}}
	if stay != nil {
		t.stay = stay.At
	}
	return t
}

func (t *takings) note(taking txnnote.Taking) (stored <-chan struct{}) {
	if t == nil {
		return nil
	}
	taking.At = time.Now().UTC()
	taking.Stay = t.stay
	return t.scribe.Note(taking)
}

// tellStay lets both ledgers know which stay the clients have begun. Only the other cluster's needs the ids. The caller holds f.mu,
// and is about to open a route to that side.
func (f *Front) tellStay(side epoch.Side, stay *txnnote.Stay) {
	if f.twin == nil || stay == nil {
		return
	}
	current := func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.routing.Load().route.side == side
	}
	for to, s := range map[epoch.Side]txnnote.Stay{side: {At: stay.At}, side.Other(): *stay} {
		if book := f.sideOf(to).book(f.mirror); book.View != nil && book.Writer != nil {
			f.p.background(func(ctx context.Context) { book.PutLatest(ctx, f.p.log, s, current) })
		}
	}
}

// handle lets the inner handler serve an InitProducerId.
func (t *takings) handle(x *exchange, inner requestHandler) {
	q := kmsg.NewPtrInitProducerIDRequest()
	if protocol.DecodeBody(x.hdr.Version, x.frame[x.hdr.HeaderLen:], q) != nil || q.TransactionalID == nil {
		serveIfTaken(x, inner)
		return
	}
	serveIfTaken(&taking{exchange: x, takings: t, q: q}, inner)
}

func serveIfTaken(x virtual.Exchange, h requestHandler) {
	if peek, ok := h.(framePeeker); h.Takes(x.Header()) && (!ok || peek.Concerns(x.Header(), x.Frame())) {
		h.Handle(x)
	} else {
		x.Forward()
	}
}

// taking is the exchange of one InitProducerId. It sees the answer as the client will.
type taking struct {
	*exchange
	takings *takings
	q       *kmsg.InitProducerIDRequest
}

func (t *taking) Forward() {
	t.AskFrame(t.hdr.Key, t.hdr.Version, [][]byte{t.frame[t.hdr.HeaderLen:]}, func(answer []byte, err error) {
		if err == nil { // otherwise the connection is closed
			t.Reply([][]byte{answer})
		}
	})
}

// Reply holds a new producer's answer back where zero_loss protects transactions, because the producer relies on having fenced
// all before it.
func (t *taking) Reply(body [][]byte) {
	x := t.exchange
	answer := bytes.Join(body, nil)
	r := kmsg.NewPtrInitProducerIDResponse()
	if protocol.DecodeBody(x.hdr.Version, answer, r) != nil || r.ErrorCode != 0 {
		x.Reply([][]byte{answer})
		return
	}
	n := txnnote.Taking{ID: *t.q.TransactionalID, TimeoutMillis: t.q.TransactionTimeoutMillis}
	if t.q.ProducerID < 0 {
		n.Started = &txnnote.Identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}
	}
	stored := t.takings.note(n)
	d, ok := x.s.route.gate.(zeroloss.Decider)
	if n.Started == nil || !ok || !d.Decides() {
		x.Reply([][]byte{answer})
		return
	}
	refusal := (&kmsg.InitProducerIDResponse{
		Version:       r.Version,
		ErrorCode:     kerr.CoordinatorNotAvailable.Code,
		ProducerID:    -1,
		ProducerEpoch: -1,
	}).AppendTo(nil)
	started := x.s.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, recordLimit)
		defer cancel()
		if !d.Await(ctx, stored) {
			answer = refusal
		}
		x.Post(func() { x.Reply([][]byte{answer}) })
	})
	if !started {
		x.Reply([][]byte{refusal})
	}
}
