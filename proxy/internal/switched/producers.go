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

// Carried lets transactional producers go on after a switch under the identity that they have (W5). It puts the one
// that this cluster has given into their requests, and moves their sequences to begin at 0. The broker still authorises
// and fences each request. Producers whose transaction was left open go to the embedded handler, and abort.
type Carried struct {
	*Transactions
	// Recall is [virtual.Handlers.Recall]. Adopted hears of each adoption, and must not block. Either may be nil, and neither may
	// change once a request has come.
	Recall  func(producers.Txn) (producers.History, bool)
	Adopted func(txnnote.Taking)

	book txnnote.Book
	stay *txnnote.Stay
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

// Takes adds the requests of transactions for as long as the clients stay.
func (c *Carried) Takes(hdr protocol.RequestHeader) bool {
	return transactional(hdr) || c.Handler.Takes(hdr)
}

// Concerns reports whether a frame needs Handle.
func (c *Carried) Concerns(hdr protocol.RequestHeader, frame []byte) bool {
	if c.carries(hdr, frame) && !c.isOwn(hdr, frame) {
		// The request may be that of a producer that has come from the other cluster, whose identity must be replaced.
		return true
	}
	return c.Transactions.Concerns(hdr, frame)
}

// isOwn reports whether a frame is a Produce under an identity that this cluster has given, which stays pipelined.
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
		// The id's adoption can't be read, or no producer is known to have come with this id.
		return false
	case who == *p.Client:
		// This is the producer that has come, under the identity that it has brought along.
		return false
	case who != who.Real():
		// The proxy has shown the producer an alias of its producer id, and the broker must get the real one.
		return false
	}
	// A predecessor of the producer that has come must be fenced. Any other identity is this cluster's.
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
		// The cluster that clients have left did not describe its ids, so an unknown producer may still come with this one.
		return true
	}
	// Such an unknown producer may have come already, and have been given an identity here.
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
		// The producer may have come from the lost cluster with an open transaction. If it has, it must abort.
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

// behindItsCoordinator reports whether the end of the producer's last transaction has raised its epoch without its
// knowledge. The transaction has timed out, or the answer to the commit was lost. Only a successor can have written under the
// raised epoch.
func behindItsCoordinator(q *request, p txnnote.Passage) bool {
	t := q.Txn
	t.ProducerID = q.identity().Real().ID
	if _, ok := q.decoded.(*kmsg.InitProducerIDRequest); ok { // it doesn't say whether the producer has KIP-890
		t.OwnEpoch = true
	}
	switch {
	case len(p.Next) > 0:
		// Records were written under the raised epoch, so it is a successor's.
		return false
	case q.ProducerID != p.Client.ID:
		// The request differs from the expected producer in more than its epoch.
		return false
	case p.Client.Real() != txnnote.Of(p.There):
		// The expected producer doesn't call itself by the identity that its last coordinator has for it.
		return false
	}
	// The state of its last transaction must explain why the coordinator's epoch is higher.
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
	x.AskFrame(hdr.Key, hdr.Version, [][]byte{x.Frame()[hdr.HeaderLen:]}, func(body []byte, err error) {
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
