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

// Carried lets transactional producers go on after a switch under the identity (producer id and epoch) that they have (W5). Lockstep
// adopts such a producer: it gets an identity from this cluster, and stores the pair in the ledger. Carried puts that one into the
// producer's requests, and moves their sequences to begin at 0. The broker still authorises and fences each request. Producers whose
// transaction was left open go to the embedded handler, and abort.
type Carried struct {
	*Transactions
	// Recall is [virtual.Handlers.TxnHistory]. Adopted hears of each adoption, and must not block. Either may be nil, and neither may
	// change once a request has come.
	Recall  func(producers.Txn) (producers.History, bool)
	Adopted func(txnnote.Taking)

	book txnnote.Book
	stay *txnnote.Stay // what the switch has found out about the transactional ids
	// These hold the ids that this instance is taking, and those about which it is storing a note.
	taking, storing sync.Map
}

// NewCarried wraps the handler of the cluster at which clients have arrived.
func NewCarried(inner Handler, of Coordinators, book txnnote.Book, stay *txnnote.Stay) *Carried {
	census := func(holder func(txnnote.Passage) *producers.Holder) *Census {
		c := &Census{of: of, holders: map[string]*producers.Holder{}}
		for id, p := range stay.IDs {
			c.holders[id] = holder(p)
		}
		c.done.Store(true)
		return c
	}
	t := &Transactions{Handler: inner, since: stay.At, here: census(func(p txnnote.Passage) *producers.Holder { return p.Here })}
	if !stay.Blind {
		t.there = census(func(p txnnote.Passage) *producers.Holder { return p.There })
	}
	return &Carried{Transactions: t, book: book, stay: stay}
}

// Intercepts adds the requests of transactions for as long as the clients stay.
func (c *Carried) Intercepts(hdr protocol.RequestHeader) bool {
	return transactional(hdr) || c.Handler.Intercepts(hdr)
}

// NeedsHandler reports whether a frame needs Handle.
func (c *Carried) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	if c.carries(hdr, frame) && !c.isOwn(hdr, frame) {
		// The producer may have come from the other cluster. The broker here would refuse its identity, or take it for another's.
		return true
	}
	return c.Transactions.NeedsHandler(hdr, frame)
}

// isOwn reports whether a frame is a Produce under an identity that this cluster has given. Such a request needs no change, so it stays
// pipelined.
func (c *Carried) isOwn(hdr protocol.RequestHeader, frame []byte) bool {
	if hdr.Key != protocol.KeyProduce {
		return false
	}
	q, err := readRequest(hdr, frame)
	if err != nil {
		return false
	}
	p, adopted, err := c.passage(q.TransactionalID)
	if adopted == nil && c.expectsStranger(hdr, q.TransactionalID) {
		return false
	}
	who := q.identity()
	switch {
	case err != nil || p.Client == nil:
		// The ledger's entry can't be read, or no producer is known to have moved with this id (p.Client). So Handle must decide.
		return false
	case who == *p.Client:
		// This is the producer that has moved, and it still uses the other cluster's identity.
		return false
	case who != who.Real():
		// The proxy has given the producer an alias of its producer id, to tell it from the moved one. The broker must get the real id.
		return false
	}
	// An Outdated identity belongs to a predecessor of the moved producer, and must be fenced. Any other is this cluster's.
	return !p.Outdated(who)
}

// carries reports whether a request names a transactional id with which a producer may have come from the other cluster.
func (c *Carried) carries(hdr protocol.RequestHeader, frame []byte) bool {
	if !transactional(hdr) {
		return false
	}
	id := transactionalID(hdr, frame[hdr.HeaderLen:])
	switch {
	case id == "":
		return false
	case c.stay.IDs[id].Client != nil:
		// The switch has noted a producer that comes with this id.
		return true
	case c.expectsStranger(hdr, id):
		// The cluster that clients have left did not describe its ids (stay.Blind), so an unknown producer may come with this one.
		return true
	}
	// Such an unknown producer may have been adopted already, and its identity must then be replaced in every request.
	return c.stay.Blind && c.mayBeAdopted(id)
}

func (c *Carried) mayBeAdopted(id string) bool {
	a, err := c.book.Adoption(c.stay, id)
	return a != nil || err != nil
}

// expectsStranger reports whether a producer of whom nothing is known may come from a lost cluster with this id.
func (c *Carried) expectsStranger(hdr protocol.RequestHeader, id string) bool {
	_, taken := c.taken.Load(id)
	return c.stay.Blind && !taken && c.watches(hdr)
}

// Handle serves one request.
func (c *Carried) Handle(x virtual.Exchange) {
	if !c.carries(x.Header(), x.Frame()) {
		c.Transactions.Handle(x)
		return
	}
	q, err := readRequest(x.Header(), x.Frame())
	if err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	if key := x.Header().Key; key == protocol.KeyInitProducerID || key == protocol.KeyEndTxn {
		x = &showing{Exchange: x, Poster: x.(virtual.Poster), passage: func() txnnote.Passage {
			p, _, _ := c.passage(q.TransactionalID) // serve has read it
			return p
		}}
	}
	c.serve(x, q)
}

// passage returns what is known of a transactional id. Its field Client is the identity that the moved producer uses, or nil if none is
// known. Its field There is the coordinator's entry on the other cluster. The adoption is nil until the producer has been adopted.
func (c *Carried) passage(id string) (txnnote.Passage, *txnnote.Adoption, error) {
	p := c.stay.IDs[id]
	a, err := c.book.Adoption(c.stay, id)
	if a != nil {
		p = p.After(*a)
	}
	return p, a, err
}

func (c *Carried) serve(x virtual.Exchange, q *request) {
	p, adopted, err := c.passage(q.TransactionalID)
	who := q.identity()
	switch {
	case who.ID < 0:
		c.Handler.Handle(x)
	case err != nil: // a second adoption would fence the producer, and another instance may be able to serve it
		x.Close(virtual.FaultViewStale, fmt.Errorf("transactional id %q: %w", q.TransactionalID, err))
	case adopted != nil && who == adopted.Client:
		lower := func(topic string, id [16]byte, partition int32) int32 {
			by, _ := c.lowering(c.book, q.TransactionalID, p, c.topicOf(topic, id), partition)
			return by
		}
		switch end, _ := q.decoded.(*kmsg.EndTxnRequest); {
		case len(c.firstBatches(c.book, q, p)) > 0:
			c.learn(x, q, p)
		case !q.become(x, adopted.Broker, lower):
		case adopted.Aborted && q.OwnEpoch && !end.Commit:
			c.abortAdopted(x, end, p)
		default:
			c.Handler.Handle(x)
		}
	case adopted == nil && unknownProducer(&p, who) && c.expectsStranger(x.Header(), q.TransactionalID):
		// Nothing is known of this producer (a stranger). It may have come from the lost cluster with an open transaction, whose
		// records may be missing here. Broken makes it abort, unless arrive finds that it has started on this cluster.
		p.Client = &who
		p.Broken = true
		c.arrive(&arrival{Carried: c, x: x, q: q, p: p, stranger: true})
	case p.Client == nil:
		c.Handler.Handle(x)
	case who == *p.Client:
		c.arrive(&arrival{Carried: c, x: x, q: q, p: p})
	case !p.Outdated(who):
		if who == who.Real() || q.become(x, who.Real(), nil) {
			c.Transactions.Handle(x)
		}
	case adopted == nil && behindItsCoordinator(q, p):
		p.Client = &who
		p.Broken = true
		c.arrive(&arrival{Carried: c, x: x, q: q, p: p, behind: true})
	default:
		c.fence(x, q)
	}
}

// unknownProducer reports whether an identity is neither that of the producer that is known to come, nor a predecessor's.
func unknownProducer(p *txnnote.Passage, who txnnote.Identity) bool {
	expected := p.Client != nil && who == *p.Client
	return !expected && !p.Outdated(who)
}

// behindItsCoordinator reports whether a request with an old epoch comes from the moved producer itself, and must not be fenced as a
// predecessor's. That is so if the end of its last transaction has raised its epoch without its knowledge, because the transaction has
// timed out or the response to the commit was lost.
func behindItsCoordinator(q *request, p txnnote.Passage) bool {
	t := q.Txn
	t.ProducerID = q.identity().Real().ID
	if _, ok := q.decoded.(*kmsg.InitProducerIDRequest); ok { // it doesn't say whether the producer has KIP-890
		t.OwnEpoch = true
	}
	switch {
	case len(p.Next) > 0:
		// Next has the sequence numbers that were written under the raised epoch. Only a successor can have used that epoch.
		return false
	case q.ProducerID != p.Client.ID:
		// The request has another producer id than the moved producer, so a raised epoch doesn't explain it.
		return false
	case p.Client.Real() != txnnote.Of(p.There):
		// The moved producer uses another identity than the other cluster's coordinator has, so their epochs can't be compared.
		return false
	}
	// Judge says Moves if the coordinator's entry is this producer's, and the state of its last transaction explains the higher epoch.
	return producers.Handover{There: p.There}.Judge(t) == producers.Moves
}

// showing changes the identity in an answer to InitProducerId or EndTxn by [txnnote.Passage.Shown].
type showing struct {
	virtual.Exchange
	virtual.Poster
	passage func() txnnote.Passage
}

func (s *showing) Forward() { forwardAndReply(s) }

// forwardAndReply is Forward for an exchange whose Reply must see the broker's answer.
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

// Reply takes the body in one piece, as both APIs' handlers give it.
func (s *showing) Reply(body [][]byte) {
	r := kmsg.ResponseForKey(s.Header().Key)
	if err := protocol.DecodeBody(s.Header().Version, body[0], r); err != nil {
		s.Close(virtual.FaultProtocolError, fmt.Errorf("answer to key %d: %w", r.Key(), err))
		return
	}
	switch a := r.(type) {
	case *kmsg.InitProducerIDResponse:
		a.ProducerID = s.passage().Shown(txnnote.Identity{ID: a.ProducerID, Epoch: a.ProducerEpoch}).ID
	case *kmsg.EndTxnResponse:
		a.ProducerID = s.passage().Shown(txnnote.Identity{ID: a.ProducerID, Epoch: a.ProducerEpoch}).ID
	}
	s.Exchange.Reply([][]byte{r.AppendTo(nil)})
}
