package sampler

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// saslState tracks the progress of a client connection's first SASL login. Later logins on the connection are not tracked, because a broker
// accepts them only from the same user (KIP-368).
type saslState struct {
	tokens         int  // number of SASL messages from the client
	responses      int  // number of the broker's responses to SASL messages
	done           bool // the broker has accepted the login
	otherResponses int  // number of responses to requests other than SASL
	// library is the client's library, as far as it was known before the login. The Java client sends its name only after the login.
	library string
	nonce   string // the client's SCRAM nonce
	// anomaly says what is unusual about a SCRAM login, and is 0 for a normal login. The client may use a delegation token, send a wrong
	// nonce, or have a library that fails if a login is broken off. The values are [needs.Delegated], [needs.WrongNonce] and
	// [needs.Fragile].
	anomaly int64
	token   []byte // token is the client's SASL message. It is a secret, and is kept only until the broker has responded.
}

// countResponse counts a response to an ordinary request, and reports whether the SASL login may still be unfinished. The sampler can't
// recognise the end of a Kerberos or IAM login. But a broker responds to a second ordinary request only after the login has succeeded.
func (s *saslState) countResponse(l needs.Login) bool {
	s.otherResponses++
	return l.Mechanism != "" && !s.done && s.otherResponses < 2
}

// mechanismName matches the SASL mechanism names that RFC 4422 allows.
var mechanismName = regexp.MustCompile(`^[A-Z0-9_-]{1,20}$`)

func (e *Sampler) observeHandshake(mechanism string) {
	if e.Login.Mechanism == "" && !e.loggedIn {
		if e.SASLOverridesSubject {
			e.Login.Subject = ""
		}
		e.Login.Mechanism = mechanism
		e.sasl.library = e.Library
		if !mechanismName.MatchString(mechanism) {
			e.Login.Mechanism = "an unknown mechanism"
		}
	}
}

// LoginNeed returns the client's login as a need: a requirement that the other cluster must meet before a switch.
func (e *Sampler) LoginNeed() needs.Need {
	return needs.Need{Kind: needs.LogsIn, Login: e.Login, Library: e.sasl.library, Value: e.sasl.anomaly}
}

// CanDivertLogin reports whether the client has just sent the first message of a SCRAM login that the proxy may divert to the other
// cluster. The proxy diverts a login to test whether it would work after a switch: the other cluster challenges the client, and the proxy
// then breaks the login off.
func (e *Sampler) CanDivertLogin() bool {
	firstMessage := e.Login.SCRAM() && e.sasl.tokens == 1 && !e.sasl.done
	// Unusual logins are not diverted. A delegation token is valid only on the cluster that has issued it, and a fragile library fails when
	// its login is broken off.
	return firstMessage && e.sasl.anomaly == 0
}

// fragileLibrary reports whether the client's library fails if a SCRAM login is broken off. kafkajs treats the broken login as a wrong
// password, and ends its consumer for good (authenticate in saslAuthenticator/scram.js). kafka-python forgets the request for which it has
// connected, so its transaction hangs (_maybe_send_pending_request in producer/sender.py).
func (s *saslState) fragileLibrary() bool {
	const kafkajsNonce = 22 // kafkajs doesn't send its name, so it is recognised by the length of its nonce.
	kafkajs := s.library == "" && len(s.nonce) == kafkajsNonce
	return kafkajs || strings.HasPrefix(s.library, "kafka-python ")
}

// ObserveToken reads a SASL message that the client has sent.
func (e *Sampler) ObserveToken(token []byte) {
	s := &e.sasl
	if s.done {
		return
	}
	s.tokens++
	switch {
	case s.tokens == 1 && e.Login.SCRAM():
		e.Login.User = sanitiseUser(strings.NewReplacer("=2C", ",", "=3D", "=").Replace(attribute(token, "n=")))
		s.nonce = attribute(token, "r=")
		if strings.EqualFold(attribute(token, "tokenauth="), "true") {
			e.Login.User = ""
			s.anomaly = needs.Delegated
		} else if s.fragileLibrary() {
			s.anomaly = needs.Fragile
		}
	case s.tokens == 2 && e.Login.SCRAM():
		if rest, ok := strings.CutPrefix(attribute(token, "r="), s.nonce); s.anomaly == 0 && s.wrongNonce(rest, ok) {
			// librdkafka before 2.6.1 sends a wrong nonce, which older brokers accept and Kafka 4 refuses. So this client could fail to
			// log in after a switch.
			s.anomaly = needs.WrongNonce
		}
		s.nonce = ""
	case s.tokens == 1 && e.Login.Repeatable():
		e.Login.User = sanitiseUser(userIn(e.Login.Mechanism, token))
		if len(token) > 0 && len(token) < MaxSampleBytes && e.Listener.WantsToken() {
			s.token = slices.Clone(token)
		}
	}
}

// wrongNonce reports whether the nonce in the client's last SCRAM message can't be the nonce that the broker has sent. The broker's nonce
// is the client's first nonce followed by random characters (RFC 5802). prefixed says whether the message's nonce begins with the client's
// first nonce, and rest is the part after that prefix.
func (s *saslState) wrongNonce(rest string, prefixed bool) bool {
	if !prefixed || rest == "" {
		// The nonce lacks the client's part or the broker's part.
		return true
	}
	// The nonce is wrong if it begins with the client's first nonce twice. This test is skipped if the first nonce is short, because the
	// broker's random characters could then repeat it by chance.
	return len(s.nonce) >= 8 && strings.HasPrefix(rest, s.nonce)
}

// sanitiseUser limits the length of a user name that an unauthenticated client has sent, and makes the name valid UTF-8. The limit is
// higher than for a client id, because a shortened name would match no configured user and no ACL.
func sanitiseUser(name string) string {
	const longest = 1024
	return strings.Clone(strings.ToValidUTF8(name[:min(len(name), longest)], "?"))
}

func attribute(message []byte, prefix string) string {
	for field := range bytes.SplitSeq(message, []byte(",")) {
		if value, ok := bytes.CutPrefix(field, []byte(prefix)); ok {
			return string(value)
		}
	}
	return ""
}

// userIn returns the user name in a SASL message of PLAIN (RFC 4616) or OAUTHBEARER (RFC 7628). Verifying the message is left to the
// broker.
func userIn(mechanism string, token []byte) string {
	if mechanism == "PLAIN" {
		if parts := bytes.SplitN(token, []byte{0}, 4); len(parts) == 3 {
			return string(parts[1])
		}
		return ""
	}
	_, jwt, _ := bytes.Cut(token, []byte("\x01auth="))
	parts := bytes.SplitN(jwt, []byte("."), 3)
	var claims struct{ Sub string }
	if len(parts) == 3 {
		text, _ := base64.RawURLEncoding.AppendDecode(nil, bytes.TrimRight(parts[1], "="))
		_ = json.Unmarshal(text, &claims) // an opaque token contains no user name
	}
	return claims.Sub
}

func (e *Sampler) observeLoginResponse(key, version int16, body []byte) {
	var shake kmsg.SASLHandshakeResponse
	var auth kmsg.SASLAuthenticateResponse
	switch {
	case e.sasl.done:
	case key == protocol.KeySaslHandshake:
		if protocol.DecodeBody(version, body, &shake) == nil && shake.ErrorCode != 0 {
			e.Listener.OnNeed(e.Login.Entrance(), kerr.TypedErrorForCode(shake.ErrorCode).Message)
		}
	case protocol.DecodeBody(version, body, &auth) != nil:
	case auth.ErrorCode != 0:
		e.WipeToken()
		e.Listener.OnNeed(e.LoginNeed(), kerr.TypedErrorForCode(auth.ErrorCode).Message)
	default:
		e.ObserveTokenResponse(len(auth.SASLAuthBytes))
	}
}

// ObserveTokenResponse detects the successful end of a login from the size of the broker's response to a SASL message. It must be called
// only for responses without an error code. The size matters because OAUTHBEARER refuses a login with a text instead of an error code.
func (e *Sampler) ObserveTokenResponse(size int) {
	s := &e.sasl
	// Count the responses instead of relying on the number of the client's messages. A client could send its second message before the
	// broker has responded to the first.
	s.responses++
	switch {
	case s.done:
	case e.Login.Repeatable() && s.responses == 1 && size == 0:
		// PLAIN and OAUTHBEARER (the Repeatable mechanisms) have a single message, which the broker accepts with an empty response.
		e.acceptLogin()
	case e.Login.SCRAM() && s.responses == 2:
		// SCRAM ends with the broker's second message.
		e.acceptLogin()
	}
	e.WipeToken()
}

// WipeToken erases the stored secret of a login that is under way.
func (e *Sampler) WipeToken() {
	clear(e.sasl.token)
	e.sasl.token = nil
}

func (e *Sampler) acceptLogin() {
	if e.loggedIn {
		return
	}
	token := e.sasl.token
	e.loggedIn = true
	e.sasl.done = true
	e.sasl.token = nil
	e.Listener.OnNeed(e.Login.Entrance(), "")
	if e.Login.Mechanism != "" {
		e.Listener.OnNeed(e.LoginNeed(), "")
	}
	e.Listener.OnLogin(token)
}

// LoggedIn reports whether the broker has accepted the client.
func (e *Sampler) LoggedIn() bool { return e.loggedIn }

// LoggingIn reports whether the client is in the middle of a SCRAM, PLAIN or OAUTHBEARER login. These are the logins whose end the sampler
// can recognise.
func (e *Sampler) LoggingIn() bool { return (e.Login.SCRAM() || e.Login.Repeatable()) && !e.sasl.done }
