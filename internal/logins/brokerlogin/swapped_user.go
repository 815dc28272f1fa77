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

// A user's clients log in by the thousand after a switch. The end of each such login is told, so a slow one need not be taken for
// a refusal.
const (
	userLoginsAtOnce  = 256
	userLoginPatience = endpointTimeout + 5*time.Second
)

// Password reads the password of PLAIN or SCRAM. It returns "" for any other mechanism.
func Password(s config.SASL) (string, error) {
	if s.PasswordFile+s.PasswordEnv == "" {
		return "", nil
	}
	return secret("sasl.password", s.PasswordFile, s.PasswordEnv)
}

// ForUser returns the mechanism with which Lockstep logs in for one of its clients' users, or nil. The caller reads the password,
// so that it changes together with the user name.
func ForUser(s config.SASL, password string) (m sasl.Mechanism, err error) {
	switch {
	case s.Mechanism == "PLAIN":
		m = plain.Auth{User: s.Username, Pass: password}.AsMechanism()
	case SCRAMHash(s.Mechanism) != nil:
		m, err = SCRAM(s.Mechanism, s.Username, password)
	case s.Mechanism == "AWS_MSK_IAM" && s.AWS.CredentialsFile == "":
		c := newAWSChain(s.AWS.Profile)
		c.ofUser = true
		m = c
		err = c.try()
	default:
		m, err = Mechanism(s)
	}
	if m == nil || err != nil {
		return nil, err
	}
	return newLogins(m, userLoginsAtOnce, userLoginPatience), nil
}

// SCRAM returns a mechanism that derives its keys only once. [SCRAMHash] must know its name.
func SCRAM(mechanism, user, password string) (sasl.Mechanism, error) {
	client, err := SCRAMHash(mechanism).NewClientUnprepped(user, password, "") // Kafka applies no SASLprep
	return scramKeeper{mechanism, client}, err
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

// scramKeeper keeps the keys that it has derived from the password. franz-go's SCRAM spends milliseconds on them at each login.
type scramKeeper struct {
	name   string
	client *scram.Client
}

func (k scramKeeper) Name() string { return k.name }

func (k scramKeeper) Authenticate(context.Context, string) (sasl.Session, []byte, error) {
	s := scramSession{k.client.NewConversation()}
	_, first, err := s.Challenge(nil)
	return s, first, err
}

type scramSession struct{ *scram.ClientConversation }

func (s scramSession) Challenge(answer []byte) (done bool, token []byte, _ error) {
	next, err := s.Step(string(answer))
	switch {
	case err != nil: // its text quotes the answer
		return false, nil, errors.New("the broker's answer is malformed, or does not prove that it knows the password")
	case s.Valid():
		return true, nil, nil
	}
	return false, []byte(next), nil
}
