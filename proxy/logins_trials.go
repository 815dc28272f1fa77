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

// A front tries its clients' logins at the cluster that they are not using, so that the checks before a switch can report whether the
// logins would work there. Such a test is a trial. Package trylogin has the rules, and this file has the part that needs a session.

// newTrial describes a test of the client's login at the other cluster. n is either the whole login, or only what can be tested without a
// secret, such as the SASL mechanism and the TLS certificate.
func (h *needsSampler) newTrial(n needs.Need) trylogin.Trial {
	s := h.s
	other := h.side.Other()
	to := s.front.clusterOn(other)
	l := s.listener
	cert := s.cert
	at := l.At[other]
	addrs := slices.Clone(to.bootstrap)
	if at.Port != 0 {
		// The listener reaches the brokers at a special port, which a load balancer at the bootstrap address may not offer. So the brokers'
		// own addresses are tried too.
		addrs = append(addrs, to.topology.addresses()...)
	}
	for i := range addrs {
		addrs[i] = at.address(addrs[i])
	}
	return trylogin.Trial{
		Key: h.trialKey(n), Client: h.clientInfo(), Dial: s.p.dial, Bootstrap: addrs, OwnPort: at.Port != 0,
		TLS: func() (func(string) *tls.Config, error) { return l.brokerTLS(to, cert) },
	}
}

func (h *needsSampler) trialKey(n needs.Need) needs.Key {
	return needs.Key{Front: h.s.front.root().mirror, Side: h.side.Other(), Need: n.Gist(), Tried: true}
}

// triesLogins reports whether the clients may still move to the other cluster, so that their logins are worth trying there. Clients on the
// source can always move. Clients on the destination can move back only if the source has a ledger, because a failback needs one.
func (h *needsSampler) triesLogins() bool {
	return h.side == epoch.SideSource || h.s.front.sourceLedger != nil
}

// triesTokens reports whether the login is tested at the other cluster with the client's own SASL messages. If logins are swapped at either
// cluster, the accounts in the users file are tested instead.
func (h *needsSampler) triesTokens() bool { return h.triesLogins() && !h.s.listener.swapsAnywhere() }

// secretStaysSafe reports whether the client's password or token may be sent to the other cluster. The connection to that cluster must have
// at least the TLS protection that the secret has now.
func (h *needsSampler) secretStaysSafe() bool {
	on := func(side epoch.Side) tlsconf.Protection {
		c := h.s.front.clusterOn(side)
		return tlsconf.ProtectionOf(c.tlsFor(h.s.listener), c.bootstrap[0])
	}
	there := on(h.side.Other())
	return there >= on(h.side) && (h.s.listener.TLS == nil || there == tlsconf.Verified)
}

// WantsToken implements [sampler.Listener]. It reports whether the sampler should keep the client's SASL message (the token). The proxy
// then replays that message at the other cluster, to test whether the login would work after a switch.
func (h *needsSampler) WantsToken() bool {
	return h.triesTokens() && h.s.p.trials.Due(h.trialKey(h.LoginNeed())) && h.secretStaysSafe()
}

// OnLogin implements [sampler.Listener]. It is called when the broker has accepted the client, and tests whether the login would work at
// the other cluster too. token is the client's SASL message, to be replayed at that cluster. It is nil if no replay is wanted.
func (h *needsSampler) OnLogin(token []byte) {
	h.tryWithoutSecret()
	trials := h.s.p.trials
	switch {
	case token != nil:
		trials.Repeat(h.newTrial(h.LoginNeed()), token)
	case !h.triesTokens():
		// The login needs no test at the other cluster: the clients will never return to that cluster, or the listener swaps logins.
	case !h.Login.SCRAM() && !h.Login.Repeatable():
		// Only logins with SCRAM, PLAIN or OAUTHBEARER can be tried.
	case !h.secretStaysSafe():
		// The login could be tried, but its secret would be less safe on the way to the other cluster. The checks before a switch report
		// that.
		trials.Withhold(h.newTrial(h.LoginNeed()))
	}
}

// tryWithoutSecret tests whether the client could connect to the other cluster, if such a test is due. The test uses no password or token.
// It shows whether the brokers can be reached at the configured port, and whether they accept the client's TLS certificate and SASL
// mechanism. h may be nil.
func (h *needsSampler) tryWithoutSecret() {
	if h == nil || !h.LoggedIn() || !h.triesLogins() {
		return
	}
	s := h.s
	n := h.Login.Entrance()
	at := s.listener.At[h.side.Other()]
	if at.Swap {
		// The proxy logs in at the other cluster on its clients' behalf, so the accounts in its users file are tried instead.
		return
	}

	// The test is useful only if the client would reach the other cluster with SASL, with TLS, or at a different port than Lockstep itself
	// uses.
	worthTrying := n.Mechanism != "" || at.Port != 0 || s.front.clusterOn(h.side.Other()).tlsFor(s.listener) != nil
	if worthTrying && s.p.trials.Due(h.trialKey(n)) {
		s.p.trials.Repeat(h.newTrial(n), nil)
	}
}

// TryLogins tests whether the clients' logins would work at the other cluster. For each combination of user and client library, it makes
// one client log in again, and tries that login there. The argument mirror selects the front of one mirror, and "" selects all fronts.
// TryLogins needs Options.Needs, and returns when ctx ends.
func (p *Proxy) TryLogins(ctx context.Context, mirror string) {
	p.trials.Open()
	defer p.trials.Close()
	// sides remembers the cluster that each front was using when this call first saw the front. A switch often begins while this call is
	// still running, and clients that have moved should not be disturbed on their new cluster.
	var sides sync.Map
	// stays reports whether a client is still on the cluster that its front used when this call first saw that front.
	stays := func(h *needsSampler) bool {
		first, _ := sides.LoadOrStore(h.s.front.mirror, h.side)
		return first == h.side
	}
	// To make a client log in again, the proxy closes one of its connections. But the client reconnects only if it still needs that
	// connection. So the loop closes another connection in each round.
	const round = 4 * time.Second
	for ; ctx.Err() == nil; backoff.Sleep(ctx, round) {
		// Connections in use are closed first, because their clients reconnect soon. Connections with a group member's heartbeats come
		// next.
		for _, fits := range []func(*session) bool{
			func(s *session) bool {
				return !s.frontState.sentHeartbeat && (s.inflight.len() > 0 || time.Since(s.lastActive) < round/2)
			},
			func(s *session) bool { return time.Since(s.lastActive) < round },
			func(*session) bool { return true },
		} {
			_, _ = p.onLoops(func(l *loop) int { // The error is ignored, because a proxy that has ended has no clients.
				for s := range l.sessions {
					h := s.frontState.sampler
					switch {
					case h == nil || !h.LoggedIn():
						// The proxy has not seen the broker accept this client, so it has no login to try.
					case cmp.Or(mirror, s.front.mirror) != s.front.mirror:
						// The client belongs to another front than the one that was asked for.
					case s.staleness.sentAcks0:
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

func (h *needsSampler) closeForTrial(pause time.Duration) {
	s := h.s
	// This checks the port, TLS and the SASL mechanism at the other cluster, for which the client need not log in again.
	h.tryWithoutSecret()
	if !h.triesTokens() || !h.LoginNeed().Triable() || !s.p.trials.RequestDiversion(h.trialKey(h.LoginNeed()), *s.frontState.client, pause) {
		return
	}
	if !h.secretStaysSafe() {
		s.p.trials.Withhold(h.newTrial(h.LoginNeed()))
		return
	}
	s.enter()
	defer s.leave()
	h.closing = true
	s.closeWhenIdle = true
}

// idleReason returns the close reason for a session that was marked to end as soon as it is idle.
func (s *session) idleReason() CloseReason {
	if h := s.frontState.sampler; h != nil && h.closing {
		return ReasonLoginTrial
	}
	return ReasonMaxAge
}

// divertedLogin is a client's SCRAM login that the proxy sends to the other cluster instead of the client's broker, to test whether the
// login would work after a switch. SCRAM can't be replayed, so the client itself has to respond to that cluster's challenge.
type divertedLogin struct {
	bare   bool // the tokens have no Kafka headers, as after SaslHandshake v0
	first  requestHead
	tokens chan []byte
}

// diverts reports whether the SASL message that the client has just begun goes to the other cluster.
func (h *needsSampler) diverts(bare bool) bool {
	s := h.s
	if h.diverted != nil {
		// Once a login is diverted, all its further messages are diverted too.
		return true
	}
	if !h.mayDivert() {
		return false
	}

	d := &divertedLogin{bare: bare, tokens: make(chan []byte, 2)}
	challenge := func(token []byte) { s.post(func() { s.deliver(d.challengeFrame(token)) }) }
	// The diverted login only tests the other cluster, so the client's connection is reset before the client learns the result. A refusal
	// would be fatal to the client, and after a success it would be logged in at the wrong cluster.
	end := func() {
		s.post(func() {
			eventloop.Reset(s.client)
			s.close(ReasonLoginTrial, nil)
		})
	}
	if s.p.trials.Divert(h.newTrial(h.LoginNeed()), d.tokens, challenge, end) {
		h.diverted = d
	}
	return h.diverted != nil
}

// mayDivert reports whether the login that the client has just begun is to be tried at the other cluster.
func (h *needsSampler) mayDivert() bool {
	s := h.s
	switch {
	case !h.triesTokens():
		// There are two cases in which this login needs no test. Either the clients are on the destination, and can't move back to the
		// source. Or the listener swaps logins, and the accounts in the users file are tested instead.
		return false
	case !h.CanDivertLogin():
		// Only a SCRAM login is diverted, and only from its first message on.
		return false
	case s.inflight.len() > 0:
		// A response from the broker is outstanding, and the other cluster's challenge must not overtake it.
		return false
	case !s.p.trials.ShouldDivert(h.trialKey(h.LoginNeed()), *s.frontState.client):
		// No test at the other cluster is waiting for this client's login.
		return false
	}
	// The client's secret must be as safe on its way to the other cluster as it is now.
	return h.secretStaysSafe()
}

func (d *divertedLogin) challengeFrame(token []byte) []byte {
	if d.bare {
		return append(protocol.AppendFrameSize(nil, len(token)), token...)
	}
	return responseFrame(d.first, (&kmsg.SASLAuthenticateResponse{Version: d.first.version, SASLAuthBytes: token}).AppendTo(nil))
}

// forward takes the SASL token out of a frame of the client, and hands it to the goroutine that tests the login at the other cluster.
func (d *divertedLogin) forward(head requestHead, frame []byte) error {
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
