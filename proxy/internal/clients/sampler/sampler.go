// Package sampler reads a sample of a connection's requests and responses, to learn what the client relies on, such as a login, a topic or
// a timeout. Each such thing is called a need. Before a switch, Lockstep checks that the other cluster meets the needs. The package changes
// no byte and does no I/O.
//
// A need is reported only after the broker has responded to the request. Otherwise anybody could block a switch without logging in.
// request.go reads the requests, response.go reads the responses, and login.go follows the SASL login.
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
	// MaxSampleBytes is the number of bytes that the sampler reads at most of a request or a response.
	MaxSampleBytes = 32 << 10

	period       = time.Minute
	perPeriod    = 16 // limit on sampled requests, for each API and period
	maxPending   = 32
	largeRequest = 64 << 10
)

// Listener receives what a [Sampler] learns about a client connection: when the client has logged in, and which topics, groups and limits
// the client relies on.
type Listener interface {
	// OnNeed is called for each need, which is something that the client relies on. refusal is the broker's error, or empty if the broker
	// has accepted the need.
	OnNeed(n needs.Need, refusal string)
	// TopicName returns the name of the topic with the given id, or "" if the id is unknown.
	TopicName(id [16]byte) string
	// OnLogin is called when the broker has accepted the client. token is the client's SASL message if WantsToken has returned true, and
	// otherwise nil. The listener may keep token.
	OnLogin(token []byte)
	// WantsToken reports whether OnLogin should get the SASL message of the login that is under way.
	WantsToken() bool
}

// Sampler reads a sample of one client connection's requests and responses, to learn what the client relies on, such as its login, topics
// and timeouts. Before a switch, Lockstep checks that the other cluster offers these things too.
type Sampler struct {
	Listener Listener
	Login    needs.Login
	Library  string
	// SASLOverridesSubject makes the sampler remove the subject of the client's TLS certificate from Login if the client begins SASL. The
	// proxy sets this field if it doesn't pass subjects on to the brokers. Only the SASL login then identifies the client.
	SASLOverridesSubject bool

	sasl            saslState
	sentAPIVersions bool // the client has sent an ApiVersions request
	loggedIn        bool

	periodStart time.Time // start of the current sampling period
	sampled     []sampleKey
	written     map[ledger.TopicHash]string // topics that the client has written to in this period
	largest     int
	current     Request
	pending     []pendingRequest // oldest first
}

// Request describes a client's Kafka request by its header and size. The sampler gets this description for every request, including those
// whose body it doesn't read.
type Request struct {
	Key, Version int16
	Corr         int32
	Size         int
	NoResponse   bool
}

// sampleKey is the API key and size of a request that has been sampled. The sampler skips later requests with the same key and size,
// because they are probably repetitions.
type sampleKey struct {
	key  int16
	size int32
}

// pendingRequest is a client's request that the sampler keeps until the response arrives. It lists what the request relies on, such as the
// right to read a topic. The response shows whether the broker grants these things.
type pendingRequest struct {
	Request
	needs   []needs.Need
	refused bool // refused says that the broker has refused all these needs, and that the client has not received the response yet.
}

// Reset makes the sampler report the client's login, and everything else that the client relies on, again. It is called when the connection
// moves to another cluster or another front.
func (e *Sampler) Reset() {
	e.loggedIn = false
	e.periodStart = time.Time{}
}

// WantsFrame reports whether the request should be sampled, in which case [Sampler.BeginRequest] must get its bytes. For most APIs, a
// request is skipped if one of the same size was sampled in this period. Clients repeat their heartbeats and fetches, and a request for a
// new topic or group usually has a new size.
func (e *Sampler) WantsFrame(key int16, size int, now time.Time) bool {
	if now.Sub(e.periodStart) >= period {
		e.periodStart = now
		e.sampled = e.sampled[:0]
		e.largest = largeRequest
		clear(e.written)
	}
	rare := false
	switch key {
	case protocol.KeyProduce: // ObserveWrite gets the topics of a Produce instead
		return false
	case protocol.KeyMetadata, protocol.KeyFindCoordinator, protocol.KeyInitProducerID, protocol.KeyJoinGroup,
		int16(kmsg.CreateTopics), protocol.KeySaslAuthenticate:
		rare = true
	}
	taken := 0
	for _, s := range e.sampled {
		if s.key == key {
			taken++
			if !rare && s.size == int32(size) {
				return false
			}
		}
	}
	return taken < perPeriod
}

// BeginRequest must be called for every request. If [Sampler.WantsFrame] has returned true, frame holds the request's bytes, and otherwise
// it is nil. The caller may cut frame off after [MaxSampleBytes].
func (e *Sampler) BeginRequest(r Request, frame []byte) {
	e.current = r
	if r.Size > e.largest {
		e.largest = r.Size
		e.addNeeds(needs.Need{Kind: needs.RequestBytes, Value: roundDown(r.Size)})
	}
	if frame == nil {
		return
	}
	e.sampled = append(e.sampled, sampleKey{r.Key, int32(r.Size)})
	if hdr, err := protocol.ParseRequestHeader(frame); err == nil {
		e.readRequest(hdr, frame[hdr.HeaderLen:])
	}
}

// ExpectNoResponse marks the current request as a Produce with acks=0. It is for a request whose acks were not yet known when BeginRequest
// was called.
func (e *Sampler) ExpectNoResponse() { e.current.NoResponse = true }

// ObserveWrite remembers that the client relies on writing to a topic. It must be called for each topic of a Produce request.
func (e *Sampler) ObserveWrite(topic []byte, hash ledger.TopicHash) {
	if _, known := e.written[hash]; known || e.current.Key != protocol.KeyProduce || len(e.written) >= needs.MaxRows {
		return
	}
	if e.written == nil {
		e.written = map[ledger.TopicHash]string{}
	}
	name := string(topic)
	if e.current.Version >= guard.ProduceByIDVersion && len(topic) == 16 {
		name = e.topicName("", [16]byte(topic))
	}
	e.written[hash] = ""
	if len(name) <= longestName {
		e.written[hash] = name
	}
	e.addNamedNeed(needs.Writes, name)
}

func (e *Sampler) topicName(name string, id [16]byte) string {
	if name != "" || id == [16]byte{} {
		return name
	}
	name = e.Listener.TopicName(id)
	if name == "" {
		return needs.ByID + hex.EncodeToString(id[:])
	}
	return name
}

// addNeeds remembers things that the current request relies on, such as the right to read a topic. They are reported to [Listener.OnNeed]
// when the response arrives. A Produce with acks=0 has no response, so they are then reported at once, provided that the client is logged
// in.
func (e *Sampler) addNeeds(some ...needs.Need) {
	if e.current.NoResponse {
		for _, n := range some {
			if e.loggedIn {
				e.Listener.OnNeed(n, "")
			}
		}
		return
	}
	if n := len(e.pending); n == 0 || e.pending[n-1].Request != e.current {
		e.pending = append(e.pending[max(n+1-maxPending, 0):], pendingRequest{Request: e.current})
	}
	q := &e.pending[len(e.pending)-1]
	q.needs = append(q.needs, some...)
}

func (e *Sampler) findPending(key int16, corr int32) int {
	return slices.IndexFunc(e.pending, func(q pendingRequest) bool { return q.Key == key && q.Corr == corr })
}

// AwaitsResponse reports whether the response to a request must be passed to [Sampler.ObserveBrokerResponse].
func (e *Sampler) AwaitsResponse(key int16, corr int32) bool {
	return len(e.pending) > 0 && e.findPending(key, corr) >= 0
}

// roundDown keeps only the four leading bits of n, so that similar sizes are stored as one value.
func roundDown(n int) int64 {
	drop := max(bits.Len(uint(n))-4, 0)
	return int64(n >> drop << drop)
}
