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

// hearing records in Options.Needs which APIs, rights and logins a session's client relies on, so that the checks before a switch can tell
// whether the other cluster offers them. Its Ear reads a sample of the requests. Requests and responses go their usual way meanwhile.
type hearing struct {
	sampler.Ear
	s    *session
	side epoch.Side
	held needs.Held

	closing  bool      // so that its client logs in again for a trial
	diverted *diverted // not nil: its login goes to the other cluster
}

// beginHearing is called whenever a session has got a broker or another front.
func (s *session) beginHearing() {
	if s.front == nil || s.p.needs == nil || s.route == nil {
		return
	}
	h := s.visit.hearing
	if h == nil {
		h = &hearing{s: s, held: needs.Held{}}
		h.To = h
		s.visit.hearing = h
	}
	s.endHearing()
	h.side = s.route.side
	h.name()
}

// name fills in the part of a login that SASL does not tell. With [needs.Ways], that is the same at both clusters.
func (h *hearing) name() {
	s := h.s
	if !slices.ContainsFunc(s.p.listeners, func(l *listener) bool { return l.At != [2]BrokerListener{} }) {
		h.Login.Subject = clientnote.Name(s.subject())
		return
	}
	h.Login.Subject = ""
	h.Login.Listener = max(slices.Index(s.p.listeners, s.listener), 0)
	if s.cert == nil {
		return
	}
	// The subject of the client's certificate is part of its login if the brokers are shown a certificate in its name (Listener.Identity).
	// It also is if the proxy swaps logins and the client has not begun SASL, because the subject then selects the user.
	if s.listener.Identity != nil || (s.listener.swapsAnywhere() && h.Login.Mechanism == "") {
		h.Login.Subject = tlsconf.Subject(s.cert)
		h.SASLOutranks = s.listener.Identity == nil
	}
}

// endHearing is called when a session parts from its broker.
func (s *session) endHearing() {
	if h := s.visit.hearing; h != nil {
		s.p.needs.Release(h.held, time.Now())
		h.Forget()
		h.Restart()
	}
}

// subject returns that of the certificate which the brokers see for the client, or "".
func (s *session) subject() string {
	settings := s.route.tlsFor(s.listener)
	switch {
	case s.cert != nil && s.listener.Identity != nil:
		return s.visit.client.Subject
	case settings == nil:
		return ""
	}
	if shown := settings(s.route.bootstrap[0]).Certificates; len(shown) == 1 && shown[0].Leaf != nil {
		return shown[0].Leaf.Subject.String()
	}
	return ""
}

func (h *hearing) sighting() needs.Sighting {
	return needs.Sighting{Client: *h.s.visit.client, Library: h.Library, At: time.Now()}
}

// Heard implements [sampler.Listener].
func (h *hearing) Heard(n needs.Need, refusal string) {
	h.s.p.needs.Note(needs.Key{Front: h.s.front.mirror, Side: h.side, Need: n, Refusal: refusal}, h.sighting(), h.held)
}

// TopicName implements [sampler.Listener]. Requests have the id that clients are shown, and answers the broker's.
func (h *hearing) TopicName(id [16]byte) string {
	for _, side := range []epoch.Side{epoch.SideDestination, epoch.SideSource} {
		view := h.s.p.view
		if twin := h.s.front.twin; side == epoch.SideSource && twin != nil {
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

// inspectAndSample parses the header of the request at the start of b, like inspect. If the request is to be read for the sample, it also
// waits for its body. need is the number of bytes that b must have first, or 0.
func (s *session) inspectAndSample(b []byte) (need int, head requestHead, err error) {
	need, head, err = s.inspect(b)
	h := s.visit.hearing
	if h == nil || need > 0 {
		return need, head, err
	}
	if err != nil {
		api, known := protocol.LookupAPI(head.key)
		headerRead := head.size > 0
		servesAPI := headerRead && known && api.Advertised()
		if servesAPI && (head.version < api.Min || head.version > api.Max) {
			// The request is refused because the proxy lacks this version of its API. The checks before a switch name such clients.
			h.Heard(needs.Need{Kind: needs.Unserved, API: head.key, Value: int64(min(max(head.version, 0), api.Max+1))}, "")
		}
		return 0, head, err
	}

	switch {
	case head.verdict == reqToken || h.diverted != nil:
		// A bare SASL token (after SaslHandshake v0) is always read, to follow the login. So is each frame of a login that is being tried
		// at the other cluster, because it has to be sent there.
		head.sampled = true
	case head.verdict == reqLocal:
		// The proxy responds to it itself, so it shows nothing that the client needs of a broker.
		head.sampled = false
	default:
		head.sampled = h.Wants(head.key, head.size, s.active)
	}
	if whole := protocol.FrameSizeLen + min(head.size, sampler.MostBytes); head.sampled && len(b) < whole {
		return whole, head, nil
	}
	return 0, head, nil
}

// hearRequest takes the start of each request, with its size. It may change the verdict to reqDivert.
func (h *hearing) hearRequest(head *requestHead, start []byte) {
	var frame []byte
	if head.sampled {
		frame = start[protocol.FrameSizeLen:][:min(head.size, sampler.MostBytes)]
	}
	if head.verdict == reqToken {
		h.Token(frame)
	} else {
		h.Begin(sampler.Request{Key: head.key, Version: head.version, Corr: head.corr, Size: head.size, NoAnswer: head.noAnswer}, frame)
	}

	// To test whether the client could log in after a switch, its SASL messages may be sent to the other cluster in place of its broker
	// (diverts). That needs the whole message, and the sample reads at most MostBytes.
	readWhole := head.sampled && head.size > 0 && head.size <= sampler.MostBytes
	if !readWhole {
		return
	}
	saslMessage := head.verdict == reqToken || head.key == protocol.KeySaslAuthenticate
	if saslMessage && h.diverts(head.verdict == reqToken) {
		head.verdict = reqDivert
	}
}

// hearStreaming takes the start of an answer that is about to stream, and reports whether it must be buffered instead. Records
// never are. If they are not all in b, they count as granted.
func (s *session) hearStreaming(a *awaited, size int, b []byte) (buffer bool) {
	h := s.visit.hearing
	switch {
	case h == nil:
	case a.kind == respToken:
		h.TokenAnswered(size)
	case !h.Awaits(a.key, a.corr):
	case len(b) >= protocol.FrameSizeLen+size:
		h.Told(a.key, a.version, a.corr, s.hearAnswer(a, b[protocol.FrameSizeLen:][:size]))
	case size <= sampler.MostBytes && !bringsRecords(a.key):
		return true
	default:
		h.Answer(a.key, a.version, a.corr, nil)
	}
	return false
}

// hearAnswer takes a whole answer as the broker has sent it, so what Lockstep itself refuses does not count. It returns
// what the ear has read.
func (s *session) hearAnswer(a *awaited, frame []byte) (body []byte) {
	if h := s.visit.hearing; h != nil && h.Awaits(a.key, a.corr) {
		if _, n, err := protocol.ParseResponseHeader(a.key, a.version, frame); err == nil && len(frame) <= sampler.MostBytes {
			body = frame[n:]
		}
		h.Answer(a.key, a.version, a.corr, body)
	}
	return body
}

// hearReply takes an answer that the front may have changed, on its way to the client.
func (s *session) hearReply(head requestHead, body ...[]byte) {
	if h := s.visit.hearing; h != nil {
		h.Told(head.key, head.version, head.corr, body...)
	}
}

// hearClose is called when a session ends.
func (s *session) hearClose(reason CloseReason) {
	if h := s.visit.hearing; h != nil && reason == ReasonBrokerEOF && s.fifo.len() > 0 {
		h.Closed(s.fifo.head().key, s.fifo.head().corr)
	}
	s.endHearing()
}
