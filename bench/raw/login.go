package raw

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
)

// Login is how a client gets in. A nil Login uses neither TLS nor SASL.
type Login struct {
	tls  *tls.Config
	sasl sasl.Mechanism
}

// NewLogin returns one with TLS and SCRAM-SHA-512, for a server on loopback.
func NewLogin(caFile, user, password string) (*Login, error) {
	authority, err := os.ReadFile(caFile)
	if err != nil {
		return nil, err
	}
	mechanism, err := brokerlogin.SCRAM("SCRAM-SHA-512", user, password)
	if err != nil {
		return nil, err
	}
	trust := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1"}
	trust.RootCAs.AppendCertsFromPEM(authority)
	return &Login{trust, mechanism}, nil
}

// Dial connects and logs in. It has the patience of librdkafka's socket.connection.setup.timeout.ms.
func (l *Login) Dial(ctx context.Context, addr string) (*kconn.Conn, error) {
	d := kconn.Dialer{ClientID: "bench", DialTimeout: 30 * time.Second}
	if l != nil {
		d.TLS, d.SASL = func(string) *tls.Config { return l.tls }, []sasl.Mechanism{l.sasl}
	}
	return d.Init().Dial(ctx, addr)
}

// AskBroker makes a Metadata request for no topic, which a front passes on.
func AskBroker(ctx context.Context, c *kconn.Conn) error {
	_, err := c.Request(ctx, &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{}})
	return err
}
