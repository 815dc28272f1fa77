package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/logins/trylogin"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// A front tries its clients' logins at the cluster that it does not show, so that the checks before a switch can tell whether they would
// work there. Package trylogin has the rules, and this file the part that needs a session. A hearing is what the proxy has seen of one
// session's client.

// trial describes one for a need of the session's client.
func (h *hearing) trial(n needs.Need) trylogin.Trial {
	s := h.s
	other := h.side.Other()
	to := s.front.clusterOn(other)
	l := s.listener
	cert := s.cert
	at := l.At[other]
	addrs := slices.Clone(to.bootstrap)
	if at.Port != 0 { // a balancer at the bootstrap address may lack that port
		addrs = append(addrs, to.topology.addresses()...)
	}
	for i := range addrs {
		addrs[i] = at.address(addrs[i])
	}
	return trylogin.Trial{
		Key: h.trialKey(n), Client: h.sighting(), Dial: s.p.dial, Bootstrap: addrs, OwnPort: at.Port != 0,
		TLS: func() (func(string) *tls.Config, error) { return l.brokerTLS(to, cert) },
	}
}

func (h *hearing) trialKey(n needs.Need) needs.Key {
	return needs.Key{Front: h.s.front.root().mirror, Side: h.side.Other(), Need: n.Gist(), Tried: true}
}

// tries reports whether the other cluster is kept ready for the clients. A source without a ledger is left behind for good.
func (h *hearing) tries() bool { return h.side == epoch.SideSource || h.s.front.twin != nil }

// triesTokens reports whether the client's own tokens go there. If either cluster swaps logins, the users file is tried instead.
func (h *hearing) triesTokens() bool { return h.tries() && !h.s.listener.swapsAnywhere() }

// protected reports whether the client's secret would be as safe on its way to the other cluster as it is now.
func (h *hearing) protected() bool {
	on := func(side epoch.Side) tlsconf.Protection {
		c := h.s.front.clusterOn(side)
		return tlsconf.ProtectionOf(c.tlsFor(h.s.listener), c.bootstrap[0])
	}
	there := on(h.side.Other())
	return there >= on(h.side) && (h.s.listener.TLS == nil || there == tlsconf.Verified)
}

// Repeats implements [sampler.Listener].
func (h *hearing) Repeats() bool {
	return h.triesTokens() && h.s.p.trials.Due(h.trialKey(h.LogsIn())) && h.protected()
}

// LetIn implements [sampler.Listener]. It is called when the broker has accepted the client. token is the client's SASL message if that is
// to be repeated at the other cluster, and otherwise nil.
func (h *hearing) LetIn(token []byte) {
	h.tryEntrance()
	trials := h.s.p.trials
	switch {
	case token != nil:
		trials.Repeat(h.trial(h.LogsIn()), token)
	case !h.triesTokens():
		// No trial is needed: the clients will never return to the other cluster, or the listener swaps logins.
	case !h.Login.SCRAM() && !h.Login.Repeatable():
		// Only logins with SCRAM, PLAIN or OAUTHBEARER can be tried.
	case !h.protected():
		// The login could be tried, but its secret would be less safe on the way there. The checks before a switch report that.
		trials.Withhold(h.trial(h.LogsIn()))
	}
}

// tryEntrance tries, if that is due, the part of a login that needs no secret: whether the other cluster has the port, and accepts the
// client's TLS certificate and SASL mechanism. h may be nil.
func (h *hearing) tryEntrance() {
	if h == nil || !h.Admitted() || !h.tries() {
		return
	}
	s := h.s
	n := h.Login.Entrance()
	at := s.listener.At[h.side.Other()]
	if at.Swap {
		// The proxy logs in there for its clients, so the accounts in its users file are tried instead.
		return
	}

	// Without SASL, a port of its own or TLS, the client's way into the other cluster has nothing to try.
	worthTrying := n.Mechanism != "" || at.Port != 0 || s.front.clusterOn(h.side.Other()).tlsFor(s.listener) != nil
	if worthTrying && s.p.trials.Due(h.trialKey(n)) {
		s.p.trials.Repeat(h.trial(n), nil)
	}
}

// TryLogins has one client of each user and library log in again, and tries that login at the other cluster. mirror names a
// front, or is empty for all. It needs Options.Needs, and returns when ctx ends.
func (p *Proxy) TryLogins(ctx context.Context, mirror string) {
	p.trials.Open()
	defer p.trials.Close()
	// A switch often follows at once, and nobody has asked to disturb the clients on their new side.
	var sides sync.Map
	// stays reports whether a client is on the cluster that its front showed first during this call.
	stays := func(h *hearing) bool {
		first, _ := sides.LoadOrStore(h.s.front.mirror, h.side)
		return first == h.side
	}
	// A client need not replace a connection that it has no use for, so each round closes another.
	const round = 4 * time.Second
	for ; ctx.Err() == nil; backoff.Sleep(ctx, round) {
		// Connections in use come first, because their clients reconnect soon. Those with a group member's heartbeats come after them.
		for _, fits := range []func(*session) bool{
			func(s *session) bool { return !s.visit.beats && (s.fifo.len() > 0 || time.Since(s.active) < round/2) },
			func(s *session) bool { return time.Since(s.active) < round },
			func(*session) bool { return true },
		} {
			_, _ = p.onLoops(func(l *loop) int { // a proxy that has ended has no clients
				for s := range l.sessions {
					h := s.visit.hearing
					switch {
					case h == nil || !h.Admitted():
						// The proxy has not seen the broker accept this client, so it has no login to try.
					case cmp.Or(mirror, s.front.mirror) != s.front.mirror:
						// The client belongs to another front than the one that was asked for.
					case s.staleness.never:
						// The client produces with acks=0, and a record that is under way would be lost with its connection.
					case stays(h) && fits(s):
						h.closeForTrial(round)
					}
				}
				return 0
			})
		}
	}
}

func (h *hearing) closeForTrial(pause time.Duration) {
	s := h.s
	h.tryEntrance() // it needs no new connection
	if !h.triesTokens() || !h.LogsIn().Triable() || !s.p.trials.Want(h.trialKey(h.LogsIn()), *s.visit.client, pause) {
		return
	}
	if !h.protected() {
		s.p.trials.Withhold(h.trial(h.LogsIn()))
		return
	}
	s.enter()
	defer s.leave()
	h.closing = true
	s.aged = true
}

// idleReason says why a session closes that was to end as soon as it is idle.
func (s *session) idleReason() CloseReason {
	if h := s.visit.hearing; h != nil && h.closing {
		return ReasonLoginTrial
	}
	return ReasonMaxAge
}

// diverted is a SCRAM login that is sent to the other cluster in place of the client's broker. SCRAM can't be replayed, so the client
// itself has to respond to that cluster's challenge.
type diverted struct {
	bare   bool // its tokens have no headers
	first  requestHead
	tokens chan []byte
}

// diverts reports whether the SASL message that the client has just begun goes to the other cluster.
func (h *hearing) diverts(bare bool) bool {
	s := h.s
	if h.diverted != nil {
		// A login that is being diverted stays so for all its messages.
		return true
	}
	if !h.mayDivert() {
		return false
	}

	d := &diverted{bare: bare, tokens: make(chan []byte, 2)}
	challenge := func(token []byte) { s.post(func() { s.deliver(d.answer(token)) }) }
	// The client never hears the outcome: a refusal would be fatal, and after a success it would be logged in at the wrong cluster.
	end := func() {
		s.post(func() {
			eventloop.Reset(s.client)
			s.close(ReasonLoginTrial, nil)
		})
	}
	if s.p.trials.Divert(h.trial(h.LogsIn()), d.tokens, challenge, end) {
		h.diverted = d
	}
	return h.diverted != nil
}

// mayDivert reports whether the login that the client has just begun is to be tried at the other cluster.
func (h *hearing) mayDivert() bool {
	s := h.s
	switch {
	case !h.triesTokens():
		// No trial is needed: the clients will never return to the other cluster, or the listener swaps logins.
		return false
	case !h.Challengeable():
		// Only a SCRAM login is diverted, and only from its first message on.
		return false
	case s.fifo.len() > 0:
		// The broker still owes a response, which the other cluster's challenge must not overtake.
		return false
	case !s.p.trials.Wanted(h.trialKey(h.LogsIn()), *s.visit.client):
		// No trial waits for a login of this client.
		return false
	}
	// The client's secret must be as safe on its way to the other cluster as it is now.
	return h.protected()
}

func (d *diverted) answer(token []byte) []byte {
	if d.bare {
		return append(protocol.AppendFrameSize(nil, len(token)), token...)
	}
	return framed(d.first, (&kmsg.SASLAuthenticateResponse{Version: d.first.version, SASLAuthBytes: token}).AppendTo(nil))
}

// take passes a whole frame of the client on.
func (d *diverted) take(head requestHead, frame []byte) error {
	q := kmsg.SASLAuthenticateRequest{SASLAuthBytes: frame}
	if !d.bare {
		hdr, err := protocol.ParseRequestHeader(frame)
		if err == nil {
			err = protocol.DecodeBody(hdr.Version, frame[hdr.HeaderLen:], &q)
		}
		if err != nil {
			return err
		}
	}
	d.first = cmp.Or(d.first, head)
	select {
	case d.tokens <- append([]byte{}, q.SASLAuthBytes...):
		return nil
	default:
		return errors.New("a SCRAM login has more than two messages")
	}
}
