// Package sampler learns from a sample of a connection's requests and answers what its client relies on. It changes no byte and
// does no I/O.
//
// A need counts only once the broker has answered the request. Otherwise anybody could forbid a switch without logging in.
// request.go reads the requests, response.go the answers, and login.go follows SASL.
package sampler

import (
	"encoding/hex"
	"math/bits"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

const (
	// MostBytes is how much of a request or an answer is read.
	MostBytes = 32 << 10

	period        = time.Minute
	perPeriod     = 16 // requests of one API
	mostQuestions = 32
	largeRequest  = 64 << 10
)

// Listener hears what an [Ear] has learnt.
type Listener interface {
	// Heard takes a need with the broker's refusal, which is empty if it has accepted the need.
	Heard(n needs.Need, refusal string)
	// TopicName returns "" for an id that it does not know.
	TopicName(id [16]byte) string
	// LetIn is called when the broker has let the client in. token is nil unless Repeats has asked for it, and is the
	// listener's to keep.
	LetIn(token []byte)
	// Repeats reports whether the listener wants the token of the login that is under way.
	Repeats() bool
}

// Ear follows one connection.
type Ear struct {
	To      Listener
	Login   needs.Login
	Library string
	// SASLOutranks says that the subject stops mattering if the client begins SASL, because no broker sees it.
	SASLOutranks bool

	sasl     sasl
	asked    bool // the client has asked for the API versions
	admitted bool

	began     time.Time // of the period
	sample    []shape
	written   map[ledger.TopicHash]string // the topics of the period
	largest   int
	current   Request
	questions []question // oldest first
}

// Request is what the header of any request says.
type Request struct {
	Key, Version int16
	Corr         int32
	Size         int
	NoAnswer     bool
}

type shape struct {
	key  int16
	size int32
}

// question is a request whose answer decides about its needs.
type question struct {
	Request
	needs   []needs.Need
	refused bool // the broker has refused all these needs, and the client has yet to be told
}

// Restart makes the ear tell everything again, for another cluster or another front.
func (e *Ear) Restart() {
	e.admitted = false
	e.began = time.Time{}
}

// Wants reports whether [Ear.Begin] is to get a request's bytes. A client repeats its heartbeats and fetches, and one that names
// something new mostly has a new size.
func (e *Ear) Wants(key int16, size int, now time.Time) bool {
	if now.Sub(e.began) >= period {
		e.began = now
		e.sample = e.sample[:0]
		e.largest = largeRequest
		clear(e.written)
	}
	rare := false
	switch key {
	case protocol.KeyProduce: // see Writes
		return false
	case protocol.KeyMetadata, protocol.KeyFindCoordinator, protocol.KeyInitProducerID, protocol.KeyJoinGroup,
		int16(kmsg.CreateTopics), protocol.KeySaslAuthenticate:
		rare = true
	}
	taken := 0
	for _, s := range e.sample {
		if s.key == key {
			taken++
			if !rare && s.size == int32(size) {
				return false
			}
		}
	}
	return taken < perPeriod
}

// Begin takes every request. frame is nil unless the ear wants it, and may end after [MostBytes].
func (e *Ear) Begin(r Request, frame []byte) {
	e.current = r
	if r.Size > e.largest {
		e.largest = r.Size
		e.ask(needs.Need{Kind: needs.RequestBytes, Value: roundDown(r.Size)})
	}
	if frame == nil {
		return
	}
	e.sample = append(e.sample, shape{r.Key, int32(r.Size)})
	if hdr, err := protocol.ParseRequestHeader(frame); err == nil {
		e.read(hdr, frame[hdr.HeaderLen:])
	}
}

// Unanswered says that the current request is a Produce with acks=0, if its header did not tell that yet.
func (e *Ear) Unanswered() { e.current.NoAnswer = true }

// Writes takes each topic of a Produce, whose records need not be read.
func (e *Ear) Writes(topic []byte, hash ledger.TopicHash) {
	if _, known := e.written[hash]; known || e.current.Key != protocol.KeyProduce || len(e.written) >= needs.MostRows {
		return
	}
	if e.written == nil {
		e.written = map[ledger.TopicHash]string{}
	}
	name := string(topic)
	if e.current.Version >= guard.ByID && len(topic) == 16 {
		name = e.topic("", [16]byte(topic))
	}
	e.written[hash] = ""
	if len(name) <= longestName {
		e.written[hash] = name
	}
	e.use(needs.Writes, name)
}

func (e *Ear) topic(name string, id [16]byte) string {
	if name != "" || id == [16]byte{} {
		return name
	}
	name = e.To.TopicName(id)
	if name == "" {
		return needs.ByID + hex.EncodeToString(id[:])
	}
	return name
}

// ask adds needs to the current request.
func (e *Ear) ask(some ...needs.Need) {
	if e.current.NoAnswer {
		for _, n := range some {
			if e.admitted {
				e.To.Heard(n, "")
			}
		}
		return
	}
	if n := len(e.questions); n == 0 || e.questions[n-1].Request != e.current {
		e.questions = append(e.questions[max(n+1-mostQuestions, 0):], question{Request: e.current})
	}
	q := &e.questions[len(e.questions)-1]
	q.needs = append(q.needs, some...)
}

func (e *Ear) find(key int16, corr int32) int {
	return slices.IndexFunc(e.questions, func(q question) bool { return q.Key == key && q.Corr == corr })
}

// Awaits reports whether [Ear.Answer] is to get an answer.
func (e *Ear) Awaits(key int16, corr int32) bool {
	return len(e.questions) > 0 && e.find(key, corr) >= 0
}

// roundDown keeps a number's four leading bits, so that sizes make few rows.
func roundDown(n int) int64 {
	drop := max(bits.Len(uint(n))-4, 0)
	return int64(n >> drop << drop)
}
