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

// ticketMaxAge is how often a ticket is replaced, as long as the KDC responds. A ticket is valid for hours, but becomes useless when a
// broker gets a new key.
const ticketMaxAge = 5 * time.Minute

// kerberos implements the SASL mechanism GSSAPI (RFC 4752) for logins at brokers. It requests one ticket-granting ticket for all brokers,
// instead of one for each login. If the key is wrong, the KDC therefore gets few failed requests. Many failed requests might lock the
// account.
type kerberos struct {
	kdc
	granting *credentialCache[ticket]

	mu       sync.Mutex
	services map[string]*credentialCache[ticket] // service tickets, by the service's principal
}

func newKerberos(s config.SASL) *kerberos {
	return &kerberos{
		kdc:      kdc{s.Username, s.Kerberos},
		granting: newCredentialCache[ticket](ticketMaxAge),
		services: map[string]*credentialCache[ticket]{},
	}
}

// Name implements sasl.Mechanism.
func (*kerberos) Name() string { return "GSSAPI" }

// Authenticate implements sasl.Mechanism.
func (k *kerberos) Authenticate(ctx context.Context, addr string) (sasl.Session, []byte, error) {
	service := k.serviceAt(addr)
	t, err := k.ticketsFor(service).get(ctx, func(ctx context.Context) (ticket, time.Time, error) {
		tgt, err := k.granting.get(ctx, func(ctx context.Context) (ticket, time.Time, error) { return awaitTicket(ctx, k.logIn) })
		if err != nil {
			return ticket{}, time.Time{}, err
		}
		return awaitTicket(ctx, func() (ticket, error) { return k.ticketFor(service, tgt) })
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

func (k *kerberos) ticketsFor(service string) *credentialCache[ticket] {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.services[service] == nil {
		k.services[service] = newCredentialCache[ticket](ticketMaxAge)
	}
	return k.services[service]
}

// awaitTicket runs fetch in a goroutine, and waits for the ticket or for the end of ctx. gokrb5 takes no context, but limits each try to 5
// s, so the goroutine ends by itself.
func awaitTicket(ctx context.Context, fetch func() (ticket, error)) (ticket, time.Time, error) {
	type result struct {
		ticket
		err error
	}
	done := make(chan result, 1)
	go func() {
		var r result
		r.err = catchPanic("the KDC's answer", func() (err error) {
			r.ticket, err = fetch()
			return err
		})
		done <- r
	}()
	select {
	case r := <-done:
		return r.ticket, r.expiry, r.err
	case <-ctx.Done():
		return ticket{}, time.Time{}, fmt.Errorf("the KDC does not answer: %w", ctx.Err())
	}
}

// firstToken returns the first SASL message of a Kerberos login, which presents the ticket to the broker (RFC 4121, 4.1).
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

// kerberosSession is the client's side of one Kerberos (GSSAPI) login at a broker. It holds the ticket's session key, with which it
// verifies the broker's response.
type kerberosSession struct{ key types.EncryptionKey }

// Challenge implements sasl.Session. The broker's response proves that the broker could decrypt the ticket, and offers SASL security
// layers. Kafka uses no security layer, so Challenge selects none.
func (s kerberosSession) Challenge(response []byte) (bool, []byte, error) {
	const noLayer = 1
	var offer gssapi.WrapToken
	if err := offer.Unmarshal(response, true); err != nil {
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
