package brokerlogin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/jcmturner/gokrb5/v8/asn1tools"
	"github.com/jcmturner/gokrb5/v8/gssapi"
	"github.com/jcmturner/gokrb5/v8/iana/chksumtype"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// ticketsEvery is how long a ticket is used while the KDC answers. A ticket lasts for hours, but becomes useless when a
// broker gets a new key.
const ticketsEvery = 5 * time.Minute

// kerberos is the mechanism GSSAPI (RFC 4752). All brokers share one ticket-granting ticket, so that a wrong key is tried
// seldom and locks no account.
type kerberos struct {
	kdc
	granting *renewed[ticket]

	mu       sync.Mutex
	services map[string]*renewed[ticket] // by principal
}

func newKerberos(s config.SASL) *kerberos {
	return &kerberos{kdc: kdc{s.Username, s.Kerberos}, granting: newRenewed[ticket](ticketsEvery), services: map[string]*renewed[ticket]{}}
}

// Name implements sasl.Mechanism.
func (*kerberos) Name() string { return "GSSAPI" }

// Authenticate implements sasl.Mechanism.
func (k *kerberos) Authenticate(ctx context.Context, addr string) (sasl.Session, []byte, error) {
	service := k.serviceAt(addr)
	t, err := k.ticketsFor(service).get(ctx, func(ctx context.Context) (ticket, time.Time, error) {
		tgt, err := k.granting.get(ctx, func(ctx context.Context) (ticket, time.Time, error) { return detached(ctx, k.logIn) })
		if err != nil {
			return ticket{}, time.Time{}, err
		}
		return detached(ctx, func() (ticket, error) { return k.ticketFor(service, tgt) })
	})
	if err != nil {
		return nil, nil, err
	}
	token, err := t.firstToken()
	return kerberosSession{t.key}, token, err
}

// serviceAt returns the principal of the broker at an address.
func (k *kerberos) serviceAt(addr string) string {
	service := k.Service
	if service == "" {
		service = "kafka"
	}
	if strings.Contains(service, "/") {
		return service
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	return service + "/" + strings.ToLower(strings.TrimSuffix(host, "."))
}

func (k *kerberos) ticketsFor(service string) *renewed[ticket] {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.services[service] == nil {
		k.services[service] = newRenewed[ticket](ticketsEvery)
	}
	return k.services[service]
}

// detached lets a context end the wait for the KDC. gokrb5 takes no context, but gives each try only 5 s, so the
// goroutine ends by itself.
func detached(ctx context.Context, ask func() (ticket, error)) (ticket, time.Time, error) {
	type result struct {
		ticket
		err error
	}
	done := make(chan result, 1)
	go func() {
		var r result
		r.err = guarded("the KDC's answer", func() (err error) {
			r.ticket, err = ask()
			return err
		})
		done <- r
	}()
	select {
	case r := <-done:
		return r.ticket, r.ends, r.err
	case <-ctx.Done():
		return ticket{}, time.Time{}, fmt.Errorf("the KDC does not answer: %w", ctx.Err())
	}
}

// firstToken returns the token that presents the ticket (RFC 4121, 4.1).
func (t ticket) firstToken() ([]byte, error) {
	const (
		mechanism = "\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02" // the object id of Kerberos 5
		request   = "\x01\x00"
	)
	auth, err := types.NewAuthenticator(t.realm, t.client)
	if err != nil {
		return nil, err
	}
	// The checksum holds the length of the empty channel bindings, and the flags.
	auth.Cksum = types.Checksum{
		CksumType: chksumtype.GSSAPI,
		Checksum:  []byte{0: 16, 20: gssapi.ContextFlagInteg | gssapi.ContextFlagConf, 23: 0},
	}
	req, err := messages.NewAPReq(t.Ticket, t.key, auth)
	if err != nil {
		return nil, err
	}
	body, err := req.Marshal()
	if err != nil {
		return nil, err
	}
	return asn1tools.AddASNAppTag(append([]byte(mechanism+request), body...), 0), nil
}

type kerberosSession struct{ key types.EncryptionKey }

// Challenge implements sasl.Session. The broker proves that it could read the ticket, and offers its security layers.
// Kafka uses none of them.
func (s kerberosSession) Challenge(answer []byte) (bool, []byte, error) {
	const noLayer = 1
	var offer gssapi.WrapToken
	if err := offer.Unmarshal(answer, true); err != nil {
		return false, nil, fmt.Errorf("the broker's answer can't be read (its principal needs AES keys): %w", err)
	}
	if ok, _ := offer.Verify(s.key, keyusage.GSSAPI_ACCEPTOR_SEAL); !ok {
		return false, nil, errors.New("the broker's answer is not signed with the ticket's key")
	}
	if len(offer.Payload) != 4 || offer.Payload[0]&noLayer == 0 {
		return false, nil, errors.New("the broker demands a SASL security layer, which Kafka's protocol doesn't have")
	}
	choice, err := gssapi.NewInitiatorWrapToken([]byte{noLayer, 0, 0, 0}, s.key)
	if err != nil {
		return false, nil, err
	}
	token, err := choice.Marshal()
	return true, token, err
}
