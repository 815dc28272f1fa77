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

// sasl is the state of a connection's first login. A broker accepts a later one only from the same user (KIP-368).
type sasl struct {
	tokens  int    // that the client has sent
	replies int    // to those
	done    bool   // the broker has accepted it
	answers int    // to other requests
	library string // as known before the login; Java's client names itself only afterwards
	nonce   string // the client's, for SCRAM
	oddity  int64  // what is unusual about a SCRAM login: needs.Delegated, needs.Fragile or needs.WrongNonce; else 0
	token   []byte // a secret, which is kept only until the broker has answered it
}

// unfinished is called for each answer to an ordinary request. The end of a Kerberos or IAM login can't be read, but a broker
// gives a second answer only after it.
func (s *sasl) unfinished(l needs.Login) bool {
	s.answers++
	return l.Mechanism != "" && !s.done && s.answers < 2
}

// mechanismName is the grammar of RFC 4422.
var mechanismName = regexp.MustCompile(`^[A-Z0-9_-]{1,20}$`)

func (e *Ear) handshake(mechanism string) {
	if e.Login.Mechanism == "" && !e.admitted {
		if e.SASLOutranks {
			e.Login.Subject = ""
		}
		e.Login.Mechanism = mechanism
		e.sasl.library = e.Library
		if !mechanismName.MatchString(mechanism) {
			e.Login.Mechanism = "an unknown mechanism"
		}
	}
}

// LogsIn returns the need of the client's login.
func (e *Ear) LogsIn() needs.Need {
	return needs.Need{Kind: needs.LogsIn, Login: e.Login, Library: e.sasl.library, Value: e.sasl.oddity}
}

// Challengeable reports whether the client has just sent the first message of a SCRAM login that may be diverted. The proxy then lets
// the other cluster challenge the client, to test whether the login would work after a switch, and breaks the login off.
func (e *Ear) Challengeable() bool {
	firstMessage := e.Login.SCRAM() && e.sasl.tokens == 1 && !e.sasl.done
	// A delegation token is valid only on the cluster that has issued it, and a fragile library would not survive the test.
	return firstMessage && e.sasl.oddity == 0
}

// fragile reports whether the client's library comes to harm if a SCRAM login breaks off. kafkajs takes that for a wrong password,
// which ends its consumer for good (authenticate in saslAuthenticator/scram.js). kafka-python forgets the request for which it has
// connected, so its transaction hangs (_maybe_send_pending_request in producer/sender.py).
func (s *sasl) fragile() bool {
	const kafkajsNonce = 22 // kafkajs does not name itself, so only the length of its nonce gives it away
	kafkajs := s.library == "" && len(s.nonce) == kafkajsNonce
	return kafkajs || strings.HasPrefix(s.library, "kafka-python ")
}

// Token takes a SASL message of the client.
func (e *Ear) Token(token []byte) {
	s := &e.sasl
	if s.done {
		return
	}
	s.tokens++
	switch {
	case s.tokens == 1 && e.Login.SCRAM():
		e.Login.User = userName(strings.NewReplacer("=2C", ",", "=3D", "=").Replace(attribute(token, "n=")))
		s.nonce = attribute(token, "r=")
		if strings.EqualFold(attribute(token, "tokenauth="), "true") {
			e.Login.User = ""
			s.oddity = needs.Delegated
		} else if s.fragile() {
			s.oddity = needs.Fragile
		}
	case s.tokens == 2 && e.Login.SCRAM():
		if rest, ok := strings.CutPrefix(attribute(token, "r="), s.nonce); s.oddity == 0 && s.wrongNonce(rest, ok) {
			// librdkafka before 2.6.1 sends a wrong nonce, which older brokers accept and Kafka 4 refuses. So this client could fail to
			// log in after a switch.
			s.oddity = needs.WrongNonce
		}
		s.nonce = ""
	case s.tokens == 1 && e.Login.Repeatable():
		e.Login.User = userName(userIn(e.Login.Mechanism, token))
		if len(token) > 0 && len(token) < MostBytes && e.To.Repeats() {
			s.token = slices.Clone(token)
		}
	}
}

// wrongNonce reports whether the nonce in the client's last SCRAM message can't be the broker's, which is the client's own followed
// by random characters (RFC 5802). prefixed says that it begins with the client's own, and rest is what follows that.
func (s *sasl) wrongNonce(rest string, prefixed bool) bool {
	if !prefixed || rest == "" {
		// The client's part or the broker's part is missing.
		return true
	}
	// The client has put its own nonce in front of the broker's once more. A short one could repeat by chance.
	return len(s.nonce) >= 8 && strings.HasPrefix(rest, s.nonce)
}

// userName bounds what a stranger may send. It keeps more than of a client id, because a name that is cut finds no entry and no ACL.
func userName(name string) string {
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

// userIn reads a message of PLAIN (RFC 4616) or OAUTHBEARER (RFC 7628). The broker verifies it.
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
		_ = json.Unmarshal(text, &claims) // an opaque token names no user
	}
	return claims.Sub
}

func (e *Ear) loginAnswered(key, version int16, body []byte) {
	var shake kmsg.SASLHandshakeResponse
	var auth kmsg.SASLAuthenticateResponse
	switch {
	case e.sasl.done:
	case key == protocol.KeySaslHandshake:
		if protocol.DecodeBody(version, body, &shake) == nil && shake.ErrorCode != 0 {
			e.To.Heard(e.Login.Entrance(), kerr.TypedErrorForCode(shake.ErrorCode).Message)
		}
	case protocol.DecodeBody(version, body, &auth) != nil:
	case auth.ErrorCode != 0:
		e.Forget()
		e.To.Heard(e.LogsIn(), kerr.TypedErrorForCode(auth.ErrorCode).Message)
	default:
		e.TokenAnswered(len(auth.SASLAuthBytes))
	}
}

// TokenAnswered takes the size of the broker's response to a SASL message that it has not refused with an error code, and notes when
// the login has succeeded. OAUTHBEARER refuses with a text instead.
func (e *Ear) TokenAnswered(size int) {
	s := &e.sasl
	// The answers are counted, because a client could send its second token before the first is answered.
	s.replies++
	switch {
	case s.done:
	case e.Login.Repeatable() && s.replies == 1 && size == 0:
		// PLAIN and OAUTHBEARER (the Repeatable mechanisms) have a single message, which the broker accepts with an empty response.
		e.admit()
	case e.Login.SCRAM() && s.replies == 2:
		// SCRAM ends with the broker's second message.
		e.admit()
	}
	e.Forget()
}

// Forget wipes the secret of a login that is under way.
func (e *Ear) Forget() {
	clear(e.sasl.token)
	e.sasl.token = nil
}

func (e *Ear) admit() {
	if e.admitted {
		return
	}
	token := e.sasl.token
	e.admitted = true
	e.sasl.done = true
	e.sasl.token = nil
	e.To.Heard(e.Login.Entrance(), "")
	if e.Login.Mechanism != "" {
		e.To.Heard(e.LogsIn(), "")
	}
	e.To.LetIn(token)
}

// Admitted reports whether the broker has let the client in.
func (e *Ear) Admitted() bool { return e.admitted }

// LoggingIn reports whether the client is in the middle of a login whose end the ear can tell.
func (e *Ear) LoggingIn() bool { return (e.Login.SCRAM() || e.Login.Repeatable()) && !e.sasl.done }
