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

// Mechanisms returns the SASL mechanisms that Lockstep can verify.
func Mechanisms() []string { return []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"} }

const (
	// RefusalDelay is the minimum time before a failed login is refused. It equals the default of a broker's
	// connection.failed.authentication.delay.ms. The delay also hides how long the verification took.
	RefusalDelay = 100 * time.Millisecond
	iterations   = 4096 // Kafka's default number of SCRAM iterations, and the minimum that its clients accept
)

// These errors are for the operator only, because a client must not learn whether its user exists. They don't quote the client's message,
// because an unknown user name may be a password that was entered in the wrong field.
var (
	errMalformed = errors.New("the SASL message is malformed")
	errUnknown   = errors.New("the users file has no entry for the client's user name")
	errAuthzID   = errors.New("the client wants to act as another user (authorization id)")
	errDelegated = errors.New("the client has a delegation token, which only its own cluster can verify")
	errNonce     = errors.New("the client's SCRAM nonce is wrong, as that of librdkafka before 2.6.1 is: upgrade the library, or use PLAIN")
)

// SASLExchange is the server's side of one client's PLAIN or SCRAM login. It verifies the client's SASL messages against the passwords of
// the users in the users file. Only one goroutine at a time may use it.
type SASLExchange struct {
	files     *Files
	mechanism string
	from      netip.Addr
	finished  bool

	name                    string // the user name that the client has sent
	first, nonce, challenge string // the client's first SCRAM message, Lockstep's nonce, and Lockstep's response
}

// NewProof begins the SASL exchange with a client at the given address. It returns nil if the mechanism is not among [Mechanisms].
func (f *Files) NewProof(mechanism string, from netip.Addr) *SASLExchange {
	if !slices.Contains(Mechanisms(), mechanism) {
		return nil
	}
	return &SASLExchange{files: f, mechanism: mechanism, from: from}
}

// Step processes the client's next SASL message, and returns the response. It returns the verified client only for the last message of a
// successful login. After that message, or after an error, all further calls fail. Step may block until ctx ends.
func (p *SASLExchange) Step(ctx context.Context, message string) (response string, verified *Client, err error) {
	began := time.Now()
	switch {
	case p.finished:
		err = errMalformed
	case p.mechanism == "PLAIN":
		verified, err = p.plain(ctx, message)
	case p.first == "":
		response, err = p.scramFirst(message)
	default:
		response, verified, err = p.scramFinal(ctx, message)
	}
	p.finished = verified != nil || err != nil
	if err != nil {
		backoff.Sleep(ctx, RefusalDelay-time.Since(began))
		return "", nil, err
	}
	return response, verified, nil
}

// Refusal returns the error message to send to the client for an error of Step. The message is the same as a broker's.
func (p *SASLExchange) Refusal(err error) string {
	if errors.Is(err, errAuthzID) {
		return "Authentication failed: Client requested an authorization id that is different from username"
	}
	if p.mechanism == "PLAIN" {
		return "Authentication failed: Invalid username or password"
	}
	return "Authentication failed during authentication due to invalid credentials with SASL mechanism " + p.mechanism
}

// plain verifies a PLAIN message (RFC 4616).
func (p *SASLExchange) plain(ctx context.Context, message string) (*Client, error) {
	parts := strings.SplitN(message, "\x00", 4)
	if len(parts) != 3 {
		return nil, errMalformed
	}
	p.name = parts[1]
	if parts[0] != "" && parts[0] != p.name {
		return nil, errAuthzID
	}
	passwordHash := binary.BigEndian.Uint64(p.hash("mark", message))
	return p.verify(ctx, p.namedUser(), passwordHash, func(known *password) bool {
		return hmac.Equal(p.hash("password", known.text), p.hash("password", parts[2]))
	})
}

// scramFirst returns the challenge for the client's first SCRAM message. It doesn't look the user up, so the challenge can't reveal whether
// the user exists.
func (p *SASLExchange) scramFirst(message string) (string, error) {
	p.first = message
	p.nonce = rand.Text()
	talk, challenge, err := p.startConversation(scram.StoredCredentials{})
	if err != nil {
		return "", errMalformed
	}
	p.name = talk.Username()
	p.challenge = challenge
	switch {
	case talk.AuthzID() != "" && talk.AuthzID() != p.name:
		return "", errAuthzID
	case strings.Contains(strings.ToLower(message), ",tokenauth=true"):
		return "", errDelegated
	}
	return challenge, nil
}

func (p *SASLExchange) scramFinal(ctx context.Context, message string) (response string, verified *Client, err error) {
	if nonce, _, _ := strings.Cut(p.challenge, ","); !strings.Contains(message, ","+nonce+",") {
		return "", nil, errNonce
	}
	u := p.namedUser()
	keys := map[*password]scram.StoredCredentials{}
	for _, known := range slices.Concat(u.passwords, u.former) {
		keys[known], err = p.derive(ctx, known)
		if err != nil {
			return "", nil, err
		}
	}
	// A SCRAM conversation can verify only one password, so the conversation is replayed from its start for each of the user's passwords.
	verified, err = p.verify(ctx, u, 0, func(known *password) bool {
		talk, _, err := p.startConversation(keys[known])
		if err == nil {
			response, err = talk.Step(message)
		}
		return err == nil && talk.Valid()
	})
	return response, verified, err
}

// startConversation returns a new SCRAM conversation that has processed the client's first message, and the resulting challenge.
func (p *SASLExchange) startConversation(keys scram.StoredCredentials) (_ *scram.ServerConversation, challenge string, _ error) {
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

func (p *SASLExchange) factors(name string) scram.KeyFactors {
	return scram.KeyFactors{Salt: string(p.hash("salt", name)[:24]), Iters: iterations}
}

func (p *SASLExchange) hash(purpose, text string) []byte {
	h := hmac.New(sha256.New, []byte(p.files.saltKey+purpose))
	h.Write([]byte(text))
	return h.Sum(nil)
}

// derive returns the SCRAM keys of a password. Deriving the keys takes milliseconds, so they are cached, and at most half of the cores
// derive keys at a time.
func (p *SASLExchange) derive(ctx context.Context, known *password) (keys scram.StoredCredentials, _ error) {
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

// namedUser returns the user whose name the client has sent. If the name has no entry, it returns an empty user without passwords.
func (p *SASLExchange) namedUser() *User {
	if u := p.files.Table().Find(ID{Username: p.name}); u != nil {
		return u
	}
	return &User{}
}

// verify checks a client's login against the passwords of user u, and returns the verified client if a current password matches. The
// callback `fits` compares the login with one password. verify first waits for the rate limit on password guesses. passwordHash is a keyed
// hash of the client's password, or 0 if the mechanism doesn't reveal the password.
func (p *SASLExchange) verify(ctx context.Context, u *User, passwordHash uint64, fits func(*password) bool) (*Client, error) {
	known := slices.Concat(u.passwords, u.former)
	fitting := -1
	err := p.files.throttle.check(ctx, p.hash("guess", p.from.String()+" "+p.name), func() passwordCheck {
		fitting = slices.IndexFunc(known, fits)
		return passwordCheck{known: fitting >= 0, hash: passwordHash}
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
