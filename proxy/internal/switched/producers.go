package switched

import (
	"errors"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// ProducerAdopter is the request handler that lets transactional producers go on after a switch with their old identity (producer id and
// epoch) (W5). To adopt a producer, the handler gets a new identity from this cluster, and stores both identities in the ledger. The
// handler then puts the new identity into the producer's requests, and lowers their sequence numbers so that they begin at 0.
//
// The broker still authorises and fences each request. If a producer's transaction was left open, the embedded [TxnAborter] makes the
// producer abort.
type ProducerAdopter struct {
	*TxnAborter
	// TxnHistory returns what the mirror has seen of a producer's transactions; see [virtual.Handlers.TxnHistory]. OnAdoption is called
	// whenever a moved producer has been given a producer id on this cluster, and must not block. Either may be nil. Neither may be changed
	// after the first request.
	TxnHistory func(producers.Txn) (producers.TxnHistory, bool)
	OnAdoption func(txnnote.ProducerInit)

	notes    txnnote.Store
	atSwitch *txnnote.Snapshot // what the switch has stored about the transactional ids
	// adopting and storing are two sets of transactional ids. The first has the ids for which this instance is getting a new producer id on
	// a producer's behalf. The second has the ids whose ledger entries this instance is writing.
	adopting, storing sync.Map
}

// NewProducerAdopter wraps inner, the handler of the cluster to which the clients have moved.
func NewProducerAdopter(inner Handler, coordinators Coordinators, notes txnnote.Store, atSwitch *txnnote.Snapshot) *ProducerAdopter {
	snapshot := func(holder func(txnnote.IDState) *producers.Holder) *TxnIDSnapshot {
		c := &TxnIDSnapshot{coordinators: coordinators, holders: map[string]*producers.Holder{}}
		for id, p := range atSwitch.IDs {
			c.holders[id] = holder(p)
		}
		c.done.Store(true)
		return c
	}
	t := &TxnAborter{
		Handler:     inner,
		since:       atSwitch.At,
		thisCluster: snapshot(func(p txnnote.IDState) *producers.Holder { return p.Local }),
	}
	if !atSwitch.RemoteUnknown {
		t.otherCluster = snapshot(func(p txnnote.IDState) *producers.Holder { return p.Newest })
	}
	return &ProducerAdopter{TxnAborter: t, notes: notes, atSwitch: atSwitch}
}

// Intercepts reports whether the adopter must see a request. That is true for every transactional request, however long ago the switch was.
// It is also true for the requests that the wrapped handler intercepts.
func (c *ProducerAdopter) Intercepts(hdr protocol.RequestHeader) bool {
	return transactional(hdr) || c.Handler.Intercepts(hdr)
}

// NeedsHandler reports whether a request must be passed to Handle.
func (c *ProducerAdopter) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	if c.mayHaveMoved(hdr, frame) && !c.hasLocalIdentity(hdr, frame) {
		// The producer may have come from the other cluster. This cluster's broker would refuse its producer id and epoch, or mistake them
		// for another producer's.
		return true
	}
	return c.TxnAborter.NeedsHandler(hdr, frame)
}

// hasLocalIdentity reports whether frame is a Produce request with a producer id and epoch that this cluster has assigned. Such a request
// needs no change, so it stays pipelined.
func (c *ProducerAdopter) hasLocalIdentity(hdr protocol.RequestHeader, frame []byte) bool {
	if hdr.Key != protocol.KeyProduce {
		return false
	}
	q, err := readRequest(hdr, frame)
	if err != nil {
		return false
	}
	p, adopted, err := c.lookUpID(q.TransactionalID)
	if adopted == nil && c.expectsUnknownProducer(hdr, q.TransactionalID) {
		return false
	}
	who := q.identity()
	switch {
	case err != nil || p.Client == nil:
		// The ledger entry can't be read, or it lists no producer that has come from the other cluster with this transactional id. So it is
		// unknown which cluster has assigned the producer id, and the request must go through Handle.
		return false
	case who == *p.Client:
		// This is the producer that has moved, and it still uses its producer id and epoch from the other cluster.
		return false
	case who != who.WithoutAlias():
		// The proxy has given this producer an alias for its producer id, to distinguish it from the moved producer. The broker must get
		// the real id.
		return false
	}
	// The request comes from neither the switched producer nor an alias. It may come from an older producer with the same transactional id,
	// which must be fenced. Outdated detects that case. Any other producer id and epoch were assigned by this cluster.
	return !p.Outdated(who)
}

// mayHaveMoved reports whether a request has a transactional id whose producer may have come from the other cluster.
func (c *ProducerAdopter) mayHaveMoved(hdr protocol.RequestHeader, frame []byte) bool {
	if !transactional(hdr) {
		return false
	}
	id := transactionalID(hdr, frame[hdr.HeaderLen:])
	switch {
	case id == "":
		return false
	case c.atSwitch.IDs[id].Client != nil:
		// The switch has stored that a producer with this transactional id is moving.
		return true
	case c.expectsUnknownProducer(hdr, id):
		// The cluster that the clients have left did not describe its transactional ids, so an unknown producer may come with this id.
		return true
	}
	// A producer that was unknown at the switch may have arrived since, and Lockstep may have got a new producer id and epoch for it. These
	// must then replace the old ones in each of the producer's requests.
	return c.atSwitch.RemoteUnknown && c.mayBeAdopted(id)
}

func (c *ProducerAdopter) mayBeAdopted(id string) bool {
	a, err := c.notes.Adoption(c.atSwitch, id)
	return a != nil || err != nil
}

// expectsUnknownProducer reports whether a producer that Lockstep doesn't know of may still arrive with this transactional id. That is
// possible for a limited time after a switch at which the old cluster's transactional ids could not be read, for example because that
// cluster was lost.
func (c *ProducerAdopter) expectsUnknownProducer(hdr protocol.RequestHeader, id string) bool {
	_, taken := c.taken.Load(id)
	return c.atSwitch.RemoteUnknown && !taken && c.isRecentTxnRequest(hdr)
}

// Handle serves one request.
func (c *ProducerAdopter) Handle(x virtual.Exchange) {
	if !c.mayHaveMoved(x.Header(), x.Frame()) {
		c.TxnAborter.Handle(x)
		return
	}
	q, err := readRequest(x.Header(), x.Frame())
	if err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	if key := x.Header().Key; key == protocol.KeyInitProducerID || key == protocol.KeyEndTxn {
		x = &aliasingExchange{Exchange: x, Poster: x.(virtual.Poster), lookUpID: func() txnnote.IDState {
			p, _, _ := c.lookUpID(q.TransactionalID) // the error is ignored, because serve has already read the same entry
			return p
		}}
	}
	c.serve(x, q)
}

// lookUpID returns what the ledger has about a transactional id after a switch.
//
// In the first result, Client is the producer id and epoch with which a producer has come from the other cluster, or nil if they are
// unknown. Newest describes the producer that had the id last, on either cluster. The second result holds the new producer id and epoch
// that Lockstep has got for the producer on this cluster. It is nil until then.
func (c *ProducerAdopter) lookUpID(id string) (txnnote.IDState, *txnnote.Adoption, error) {
	p := c.atSwitch.IDs[id]
	a, err := c.notes.Adoption(c.atSwitch, id)
	if a != nil {
		p = p.AfterAdoption(*a)
	}
	return p, a, err
}

func (c *ProducerAdopter) serve(x virtual.Exchange, q *txnRequest) {
	p, adopted, err := c.lookUpID(q.TransactionalID)
	who := q.identity()
	switch {
	case who.ID < 0:
		c.Handler.Handle(x)
	case err != nil:
		// The ledger entry can't be read, so it is unknown whether Lockstep has already sent InitProducerId on this producer's behalf.
		// Sending it a second time would fence the producer. Close the connection, because another instance may be able to serve the
		// producer.
		x.Close(virtual.FaultViewStale, fmt.Errorf("transactional id %q: %w", q.TransactionalID, err))
	case adopted != nil && who == adopted.Client:
		lower := func(topic string, id [16]byte, partition int32) int32 {
			by, _ := c.sequenceShift(c.notes, q.TransactionalID, p, c.topicOf(topic, id), partition)
			return by
		}
		switch end, _ := q.decoded.(*kmsg.EndTxnRequest); {
		case len(c.firstSequences(c.notes, q, p)) > 0:
			c.storeFirstSequences(x, q, p)
		case !q.rewriteIdentity(x, adopted.Broker, lower):
		case adopted.Aborted && q.OwnEpoch && !end.Commit:
			c.abortAdopted(x, end, p)
		default:
			c.Handler.Handle(x)
		}
	case adopted == nil && unknownProducer(&p, who) && c.expectsUnknownProducer(x.Header(), q.TransactionalID):
		// Nothing is known about this producer. It may have come from the lost cluster with an open transaction, whose records may be
		// missing on this cluster. MustAbort makes the producer abort, unless it turns out to have started on this cluster.
		p.Client = &who
		p.MustAbort = true
		c.beginAdoption(&adoptionRequest{ProducerAdopter: c, x: x, q: q, p: p, unknown: true})
	case p.Client == nil:
		c.Handler.Handle(x)
	case who == *p.Client:
		c.beginAdoption(&adoptionRequest{ProducerAdopter: c, x: x, q: q, p: p})
	case !p.Outdated(who):
		if who == who.WithoutAlias() || q.rewriteIdentity(x, who.WithoutAlias(), nil) {
			c.TxnAborter.Handle(x)
		}
	case adopted == nil && missedEpochBump(q, p):
		p.Client = &who
		p.MustAbort = true
		c.beginAdoption(&adoptionRequest{ProducerAdopter: c, x: x, q: q, p: p, missedBump: true})
	default:
		c.fenceProducer(x, q)
	}
}

// unknownProducer reports whether a producer id and epoch were unknown at the switch. They are known if they belong to the producer that
// had the transactional id at the switch, or to an older producer with that id.
func unknownProducer(p *txnnote.IDState, who txnnote.Identity) bool {
	expected := p.Client != nil && who == *p.Client
	return !expected && !p.Outdated(who)
}

// missedEpochBump reports whether a producer's epoch is outdated only because the producer has not learnt of its new epoch. That happens if
// a transaction has timed out, or if the response to a commit was lost, because the end of a transaction can raise the epoch. If the result
// is false, a newer producer has taken the transactional id, and the request's producer must be fenced.
func missedEpochBump(q *txnRequest, p txnnote.IDState) bool {
	t := q.Txn
	t.ProducerID = q.identity().WithoutAlias().ID
	if _, ok := q.decoded.(*kmsg.InitProducerIDRequest); ok { // InitProducerId doesn't show whether the producer uses KIP-890
		t.OwnEpoch = true
	}
	switch {
	case len(p.Next) > 0:
		// p.Next is not empty, so batches were written with the newest epoch. The request's producer doesn't know that epoch, so a newer
		// producer must have written them.
		return false
	case q.ProducerID != p.Client.ID:
		// The request's producer id differs from the moved producer's, which a raised epoch doesn't explain.
		return false
	case p.Client.WithoutAlias() != txnnote.IdentityOf(p.Newest):
		// At the switch, the producer was using another producer id or epoch than the old cluster's coordinator had stored. So the
		// request's epoch can't be compared with that coordinator's epoch.
		return false
	}
	// p.Newest is the state of the transactional id at the old cluster's coordinator. The producer has missed the epoch bump if this state
	// belongs to the producer, and if the end of its last transaction explains the higher epoch.
	return producers.Handover{Remote: p.Newest}.TreatmentOf(t) == producers.Reinitialise
}

// aliasingExchange wraps an InitProducerId or EndTxn request after a switch, to rewrite the producer id in its response. Both clusters
// count producer ids from 0, so this cluster may issue an id that a producer from the other cluster still uses. The proxy couldn't tell the
// two producers apart. In that case the client gets an alias, which is the id with a high bit set ([txnnote.IDState.ClientIdentity]).
type aliasingExchange struct {
	virtual.Exchange
	virtual.Poster
	lookUpID func() txnnote.IDState
}

func (s *aliasingExchange) Forward() { forwardAndReply(s) }

// forwardAndReply sends the request to the broker, and passes the response to x.Reply. It implements Forward for wrappers whose Reply must
// see the broker's response.
func forwardAndReply(x virtual.Exchange) {
	hdr := x.Header()
	x.SendFrame(hdr.Key, hdr.Version, [][]byte{x.Frame()[hdr.HeaderLen:]}, func(body []byte, err error) {
		if err == nil {
			x.Reply([][]byte{body})
		} else if !errors.Is(err, virtual.ErrExchangeOver) {
			x.Close(virtual.FaultProtocolError, err)
		}
	})
}

// Reply sends an InitProducerId or EndTxn response to the client. It first replaces the producer id with an alias, if a producer from the
// other cluster may be using the same id. body must have a single element, which is true of all handlers' responses to these two requests.
func (s *aliasingExchange) Reply(body [][]byte) {
	r := kmsg.ResponseForKey(s.Header().Key)
	if err := protocol.DecodeBody(s.Header().Version, body[0], r); err != nil {
		s.Close(virtual.FaultProtocolError, fmt.Errorf("answer to key %d: %w", r.Key(), err))
		return
	}
	switch a := r.(type) {
	case *kmsg.InitProducerIDResponse:
		a.ProducerID = s.lookUpID().ClientIdentity(txnnote.Identity{ID: a.ProducerID, Epoch: a.ProducerEpoch}).ID
	case *kmsg.EndTxnResponse:
		a.ProducerID = s.lookUpID().ClientIdentity(txnnote.Identity{ID: a.ProducerID, Epoch: a.ProducerEpoch}).ID
	}
	s.Exchange.Reply([][]byte{r.AppendTo(nil)})
}
