package users

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/xdg-go/scram"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
)

// Mechanisms returns those that Lockstep can verify.
func Mechanisms() []string { return []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"} }

const (
	// RefusalDelay is the default of a broker's connection.failed.authentication.delay.ms. It also hides how long the verification took.
	RefusalDelay = 100 * time.Millisecond
	iterations   = 4096 // Kafka's default, and the least that its clients accept
)

// These errors are for the operator. A client must not learn whether its user exists. None quotes the client, because an unknown name may be
// a password in the wrong field.
var (
	errMalformed = errors.New("the SASL message is malformed")
	errUnknown   = errors.New("the users file has no entry for the client's user name")
	errForeign   = errors.New("the client wants to act as another user (authorization id)")
	errDelegated = errors.New("the client has a delegation token, which only its own cluster can verify")
	errNonce     = errors.New("the client's SCRAM nonce is wrong, as that of librdkafka before 2.6.1 is: upgrade the library, or use PLAIN")
)

// Proof verifies one SASL login of a client. One goroutine at a time may use it.
type Proof struct {
	files     *Files
	mechanism string
	from      netip.Addr
	over      bool

	name                    string // which the client claims
	first, nonce, challenge string // SCRAM's first message, Lockstep's nonce, and its answer
}

// NewProof returns nil for a mechanism that is not among [Mechanisms].
func (f *Files) NewProof(mechanism string, from netip.Addr) *Proof {
	if !slices.Contains(Mechanisms(), mechanism) {
		return nil
	}
	return &Proof{files: f, mechanism: mechanism, from: from}
}

// Step takes the client's next message and returns the answer. It returns the client only with the last one, and after that or an error
// it refuses everything. It may block until ctx ends.
func (p *Proof) Step(ctx context.Context, message string) (answer string, proven *Client, err error) {
	began := time.Now()
	switch {
	case p.over:
		err = errMalformed
	case p.mechanism == "PLAIN":
		proven, err = p.plain(ctx, message)
	case p.first == "":
		answer, err = p.scramFirst(message)
	default:
		answer, proven, err = p.scramFinal(ctx, message)
	}
	p.over = proven != nil || err != nil
	if err != nil {
		backoff.Sleep(ctx, RefusalDelay-time.Since(began))
		return "", nil, err
	}
	return answer, proven, nil
}

// Refusal returns what a broker says to the client in place of an error of Step.
func (p *Proof) Refusal(err error) string {
	if errors.Is(err, errForeign) {
		return "Authentication failed: Client requested an authorization id that is different from username"
	}
	if p.mechanism == "PLAIN" {
		return "Authentication failed: Invalid username or password"
	}
	return "Authentication failed during authentication due to invalid credentials with SASL mechanism " + p.mechanism
}

// plain follows RFC 4616.
func (p *Proof) plain(ctx context.Context, message string) (*Client, error) {
	parts := strings.SplitN(message, "\x00", 4)
	if len(parts) != 3 {
		return nil, errMalformed
	}
	p.name = parts[1]
	if parts[0] != "" && parts[0] != p.name {
		return nil, errForeign
	}
	mark := binary.BigEndian.Uint64(p.hash("mark", message))
	return p.judge(ctx, p.claimed(), mark, func(known *password) bool {
		return hmac.Equal(p.hash("password", known.text), p.hash("password", parts[2]))
	})
}

// scramFirst does not look at the table, so its answer can't tell whether a user exists.
func (p *Proof) scramFirst(message string) (string, error) {
	p.first = message
	p.nonce = rand.Text()
	talk, challenge, err := p.converse(scram.StoredCredentials{})
	if err != nil {
		return "", errMalformed
	}
	p.name = talk.Username()
	p.challenge = challenge
	switch {
	case talk.AuthzID() != "" && talk.AuthzID() != p.name:
		return "", errForeign
	case strings.Contains(strings.ToLower(message), ",tokenauth=true"):
		return "", errDelegated
	}
	return challenge, nil
}

func (p *Proof) scramFinal(ctx context.Context, message string) (answer string, proven *Client, err error) {
	if nonce, _, _ := strings.Cut(p.challenge, ","); !strings.Contains(message, ","+nonce+",") {
		return "", nil, errNonce
	}
	u := p.claimed()
	keys := map[*password]scram.StoredCredentials{}
	for _, known := range slices.Concat(u.passwords, u.former) {
		keys[known], err = p.derive(ctx, known)
		if err != nil {
			return "", nil, err
		}
	}
	// A conversation verifies one password, so it is repeated from its start for each.
	proven, err = p.judge(ctx, u, 0, func(known *password) bool {
		talk, _, err := p.converse(keys[known])
		if err == nil {
			answer, err = talk.Step(message)
		}
		return err == nil && talk.Valid()
	})
	return answer, proven, err
}

// converse returns a conversation that has answered the client's first message.
func (p *Proof) converse(keys scram.StoredCredentials) (_ *scram.ServerConversation, challenge string, _ error) {
	server, err := brokerlogin.SCRAMHash(p.mechanism).NewServer(func(name string) (scram.StoredCredentials, error) {
		keys.KeyFactors = p.factors(name)
		return keys, nil
	})
	if err != nil {
		return nil, "", err
	}
	talk := server.WithNonceGenerator(func() string { return p.nonce }).NewConversation()
	challenge, err = talk.Step(p.first)
	return talk, challenge, err
}

func (p *Proof) factors(name string) scram.KeyFactors {
	return scram.KeyFactors{Salt: string(p.hash("salt", name)[:24]), Iters: iterations}
}

func (p *Proof) hash(purpose, text string) []byte {
	h := hmac.New(sha256.New, []byte(p.files.saltKey+purpose))
	h.Write([]byte(text))
	return h.Sum(nil)
}

// derive takes milliseconds for each password, once. Only half of the cores may do that at a time.
func (p *Proof) derive(ctx context.Context, known *password) (keys scram.StoredCredentials, _ error) {
	if _, has := known.keys.Load(p.mechanism); !has {
		select {
		case p.files.deriving <- struct{}{}:
			defer func() { <-p.files.deriving }()
		case <-ctx.Done():
			return keys, ctx.Err()
		}
	}
	if kept, has := known.keys.Load(p.mechanism); has {
		return kept.(scram.StoredCredentials), nil
	}
	client, err := brokerlogin.SCRAMHash(p.mechanism).NewClientUnprepped(p.name, known.text, "")
	if err == nil {
		keys, err = client.GetStoredCredentialsWithError(p.factors(p.name))
	}
	if err == nil {
		known.keys.Store(p.mechanism, keys)
	}
	return keys, err
}

// claimed returns a user without a password if the name has no entry.
func (p *Proof) claimed() *User {
	if u := p.files.Table().Find(ID{Username: p.name}); u != nil {
		return u
	}
	return &User{}
}

// judge returns a client of u if one of its passwords fits. See [verdict] for mark.
func (p *Proof) judge(ctx context.Context, u *User, mark uint64, fits func(*password) bool) (*Client, error) {
	known := slices.Concat(u.passwords, u.former)
	fitting := -1
	err := p.files.guesses.judge(ctx, p.hash("guess", p.from.String()+" "+p.name), func() verdict {
		fitting = slices.IndexFunc(known, fits)
		return verdict{free: fitting >= 0, mark: mark}
	})
	switch {
	case err != nil:
		return nil, err
	case u.Username == "":
		return nil, errUnknown
	case fitting < 0:
		return nil, fmt.Errorf("the client's password is not that of user %q (%s)", u.Username, u.Place)
	case fitting >= len(u.passwords):
		return nil, fmt.Errorf("the client still has a password that was removed from user %q (%s)", u.Username, u.Place)
	}
	return &Client{User: u, password: known[fitting], mechanism: p.mechanism}, nil
}
