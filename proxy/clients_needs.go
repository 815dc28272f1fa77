package proxy

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/clients/sampler"
)

// needsSampler reads a sample of one connection's requests and responses, to find out which APIs, rights and logins the client relies on.
// It stores the findings in Options.Needs, so that the checks before a switch can verify that the other cluster offers the same. Sampling
// doesn't change the requests or responses.
type needsSampler struct {
	sampler.Sampler
	s         *session
	side      epoch.Side
	connNeeds needs.ConnNeeds

	// the connection must close, so that the client logs in again and the proxy can test that login at the other cluster
	closing  bool
	diverted *divertedLogin // not nil while the client's login is sent to the other cluster
}

// beginSampling starts to read a sample of the client's requests, to learn which APIs, rights and logins the client relies on. The sampling
// starts anew whenever the session connects to a broker, or is assigned to a different front.
func (s *session) beginSampling() {
	if s.front == nil || s.p.needs == nil || s.route == nil {
		return
	}
	h := s.frontState.sampler
	if h == nil {
		h = &needsSampler{s: s, connNeeds: needs.ConnNeeds{}}
		h.Listener = h
		s.frontState.sampler = h
	}
	s.endSampling()
	h.side = s.route.side
	h.setLoginIdentity()
}

// setLoginIdentity fills in the parts of the client's identity that don't come from SASL: the certificate's subject and the listener.
//
// Normally the subject is the one that the proxy presents to the current broker. But a listener can be configured to reach each cluster in
// a different way ([needs.Routes]). If any listener has such settings, the identity names the client's listener and the client's own
// certificate instead, which are the same for both clusters.
func (h *needsSampler) setLoginIdentity() {
	s := h.s
	if !slices.ContainsFunc(s.p.listeners, func(l *listener) bool { return l.At != [2]BrokerListener{} }) {
		h.Login.Subject = clientnote.Name(s.brokerCertSubject())
		return
	}
	h.Login.Subject = ""
	h.Login.Listener = max(slices.Index(s.p.listeners, s.listener), 0)
	if s.cert == nil {
		return
	}
	// The subject of the client's certificate is part of the login in two cases. Either the proxy presents a certificate with that subject
	// to the brokers (Listener.Identity). Or the proxy swaps logins and the client has not begun SASL, so the subject selects the user.
	if s.listener.Identity != nil || (s.listener.swapsAnywhere() && h.Login.Mechanism == "") {
		h.Login.Subject = tlsconf.Subject(s.cert)
		h.SASLOverridesSubject = s.listener.Identity == nil
	}
}

// endSampling stops reading samples of the client's requests, and wipes any SASL token that was kept. It is called when the session gives
// up its broker connection.
func (s *session) endSampling() {
	if h := s.frontState.sampler; h != nil {
		s.p.needs.Release(h.connNeeds, time.Now())
		h.WipeToken()
		h.Reset()
	}
}

// brokerCertSubject returns the subject of the certificate that the proxy presents to the brokers for this client, or "".
func (s *session) brokerCertSubject() string {
	settings := s.route.tlsFor(s.listener)
	switch {
	case s.cert != nil && s.listener.Identity != nil:
		return s.frontState.client.Subject
	case settings == nil:
		return ""
	}
	if shown := settings(s.route.bootstrap[0]).Certificates; len(shown) == 1 && shown[0].Leaf != nil {
		return shown[0].Leaf.Subject.String()
	}
	return ""
}

func (h *needsSampler) clientInfo() needs.ExampleClient {
	return needs.ExampleClient{Client: *h.s.frontState.client, Library: h.Library, At: time.Now()}
}

// OnNeed implements [sampler.Listener]. It stores something that the client relies on in Options.Needs.
func (h *needsSampler) OnNeed(n needs.Need, refusal string) {
	h.s.p.needs.Note(needs.Key{Front: h.s.front.mirror, Side: h.side, Need: n, Refusal: refusal}, h.clientInfo(), h.connNeeds)
}

// TopicName implements [sampler.Listener]. It accepts both the topic id that clients see, which requests contain, and the broker's topic
// id, which responses contain.
func (h *needsSampler) TopicName(id [16]byte) string {
	for _, side := range []epoch.Side{epoch.SideDestination, epoch.SideSource} {
		view := h.s.p.view
		if twin := h.s.front.sourceLedger; side == epoch.SideSource && twin != nil {
			view = twin.view
		}
		if view == nil {
			break
		}
		if name, ok := view.TopicByAlias(id); ok {
			return name
		}
		if name, ok := view.TopicByID(id); ok {
			return name
		}
	}
	return ""
}

// inspectAndSample parses the header of the request at the start of b, like inspect. It also decides whether the request is sampled, in
// which case b must hold the request's body too. If need is above 0, the caller must call again when b has that many bytes.
func (s *session) inspectAndSample(b []byte) (need int, head requestHead, err error) {
	need, head, err = s.inspect(b)
	h := s.frontState.sampler
	if h == nil || need > 0 {
		return need, head, err
	}
	if err != nil {
		api, known := protocol.LookupAPI(head.key)
		headerRead := head.size > 0
		servesAPI := headerRead && known && api.Advertised()
		if servesAPI && (head.version < api.Min || head.version > api.Max) {
			// The request is refused because the proxy doesn't support this version of its API. The checks before a switch list such
			// clients.
			h.OnNeed(needs.Need{Kind: needs.Unserved, API: head.key, Value: int64(min(max(head.version, 0), api.Max+1))}, "")
		}
		return 0, head, err
	}

	switch {
	case head.kind == reqToken || h.diverted != nil:
		// A bare SASL token (after SaslHandshake v0) is always read, to follow the login. Each frame of a login that is being tried at the
		// other cluster is read too, because the frame has to be sent to that cluster.
		head.sampled = true
	case head.kind == reqLocal:
		// The proxy responds to this request itself, so the request shows nothing that the client needs from a broker.
		head.sampled = false
	default:
		head.sampled = h.WantsFrame(head.key, head.size, s.lastActive)
	}
	if whole := protocol.FrameSizeLen + min(head.size, sampler.MaxSampleBytes); head.sampled && len(b) < whole {
		return whole, head, nil
	}
	return 0, head, nil
}

// sampleRequest passes the start of a request, including its size field, to the sampler. It changes the request's kind to reqDivert if the
// request belongs to a login that is to be tested at the other cluster.
func (h *needsSampler) sampleRequest(head *requestHead, start []byte) {
	var frame []byte
	if head.sampled {
		frame = start[protocol.FrameSizeLen:][:min(head.size, sampler.MaxSampleBytes)]
	}
	if head.kind == reqToken {
		h.ObserveToken(frame)
	} else {
		h.BeginRequest(sampler.Request{
			Key:        head.key,
			Version:    head.version,
			Corr:       head.corr,
			Size:       head.size,
			NoResponse: head.noResponse,
		}, frame)
	}

	// To test whether the client could log in after a switch, the proxy may send the client's SASL messages to the other cluster instead of
	// its broker. This needs the whole message, and the sampler reads at most MaxSampleBytes.
	readWhole := head.sampled && head.size > 0 && head.size <= sampler.MaxSampleBytes
	if !readWhole {
		return
	}
	saslMessage := head.kind == reqToken || head.key == protocol.KeySaslAuthenticate
	if saslMessage && h.diverts(head.kind == reqToken) {
		head.kind = reqDivert
	}
}

// sampleStreamed passes the start of a response, b, to the sampler, which finds out what the client relies on. The proxy would normally
// relay this response without buffering it. sampleStreamed returns true if the response must be buffered after all, so that the sampler can
// read it whole.
//
// The sampler reads a response to learn whether the broker has authorised the request. A response with records is never buffered for that
// purpose. If b holds only a part of such a response, the request counts as authorised.
func (s *session) sampleStreamed(a *inflightRequest, size int, b []byte) (buffer bool) {
	h := s.frontState.sampler
	switch {
	case h == nil:
	case a.kind == respToken:
		h.ObserveTokenResponse(size)
	case !h.AwaitsResponse(a.key, a.corr):
	case len(b) >= protocol.FrameSizeLen+size:
		h.ObserveClientResponse(a.key, a.version, a.corr, s.sampleResponse(a, b[protocol.FrameSizeLen:][:size]))
	case size <= sampler.MaxSampleBytes && !returnsRecords(a.key):
		return true
	default:
		h.ObserveBrokerResponse(a.key, a.version, a.corr, nil)
	}
	return false
}

// sampleResponse passes a whole response to the sampler before the proxy changes it, so that the sampler doesn't take Lockstep's own
// refusals for the broker's. It returns the body that the sampler has read.
func (s *session) sampleResponse(a *inflightRequest, frame []byte) (body []byte) {
	if h := s.frontState.sampler; h != nil && h.AwaitsResponse(a.key, a.corr) {
		if _, n, err := protocol.ParseResponseHeader(a.key, a.version, frame); err == nil && len(frame) <= sampler.MaxSampleBytes {
			body = frame[n:]
		}
		h.ObserveBrokerResponse(a.key, a.version, a.corr, body)
	}
	return body
}

// sampleReply passes a response to the sampler as the client will get it, after any changes by the front.
func (s *session) sampleReply(head requestHead, body ...[]byte) {
	if h := s.frontState.sampler; h != nil {
		h.ObserveClientResponse(head.key, head.version, head.corr, body...)
	}
}

// sampleClose ends the sampling when the session closes. If the broker has closed the connection, it reports the oldest open request to the
// sampler.
func (s *session) sampleClose(reason CloseReason) {
	if h := s.frontState.sampler; h != nil && reason == ReasonBrokerEOF && s.inflight.len() > 0 {
		h.ObserveClose(s.inflight.head().key, s.inflight.head().corr)
	}
	s.endSampling()
}
