package brokerlogin

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/xdg-go/scram"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// These constants limit the logins that Lockstep makes on behalf of one user's clients. After a switch, thousands of these clients may log
// in at once.
//
// The timeout is long enough for slow logins. Lockstep's own logins need a short timeout, because kgo doesn't report refusals, and only the
// timeout reveals them. Logins on behalf of clients report each refusal directly.
const (
	userLoginsAtOnce = 256
	userLoginTimeout = endpointTimeout + 5*time.Second
)

// Password reads the password of PLAIN or SCRAM. It returns "" for any other mechanism.
func Password(s config.SASL) (string, error) {
	if s.PasswordFile+s.PasswordEnv == "" {
		return "", nil
	}
	return secret("sasl.password", s.PasswordFile, s.PasswordEnv)
}

// ForUser returns the SASL mechanism with which Lockstep logs in on behalf of a client's user, or nil if s has no mechanism. For PLAIN and
// SCRAM, the mechanism always uses the given password, and never rereads the password file. Otherwise it could combine a new password with
// the old user name, when an operator changes both.
func ForUser(s config.SASL, password string) (m sasl.Mechanism, err error) {
	switch {
	case s.Mechanism == "PLAIN":
		m = plain.Auth{User: s.Username, Pass: password}.AsMechanism()
	case SCRAMHash(s.Mechanism) != nil:
		m, err = SCRAM(s.Mechanism, s.Username, password)
	case s.Mechanism == "AWS_MSK_IAM" && s.AWS.CredentialsFile == "":
		c := newAWSChain(s.AWS.Profile)
		c.forUser = true
		m = c
		err = c.validate()
	default:
		m, err = Mechanism(s)
	}
	if m == nil || err != nil {
		return nil, err
	}
	return newLoginThrottle(m, userLoginsAtOnce, userLoginTimeout), nil
}

// SCRAM returns a SCRAM mechanism that derives its keys only once. The mechanism's name must be one that [SCRAMHash] supports.
func SCRAM(mechanism, user, password string) (sasl.Mechanism, error) {
	client, err := SCRAMHash(mechanism).NewClientUnprepped(user, password, "") // Kafka applies no SASLprep
	return cachingSCRAM{mechanism, client}, err
}

// SCRAMHash returns the hash of a mechanism, or nil if it is not SCRAM.
func SCRAMHash(mechanism string) scram.HashGeneratorFcn {
	switch mechanism {
	case "SCRAM-SHA-256":
		return scram.SHA256
	case "SCRAM-SHA-512":
		return scram.SHA512
	}
	return nil
}

// cachingSCRAM is a SASL SCRAM mechanism for logins at brokers. It caches the keys that it derives from the password. franz-go's SCRAM
// spends milliseconds on deriving the keys again at each login.
type cachingSCRAM struct {
	name   string
	client *scram.Client
}

func (k cachingSCRAM) Name() string { return k.name }

func (k cachingSCRAM) Authenticate(context.Context, string) (sasl.Session, []byte, error) {
	s := scramSession{k.client.NewConversation()}
	_, first, err := s.Challenge(nil)
	return s, first, err
}

// scramSession is the client's side of one SCRAM login at a broker. It adapts the SCRAM library's conversation to franz-go's sasl.Session.
type scramSession struct{ *scram.ClientConversation }

func (s scramSession) Challenge(response []byte) (done bool, token []byte, _ error) {
	next, err := s.Step(string(response))
	switch {
	case err != nil: // err is dropped, because its text quotes the broker's response
		return false, nil, errors.New("the broker's answer is malformed, or does not prove that it knows the password")
	case s.Valid():
		return true, nil, nil
	}
	return false, []byte(next), nil
}
