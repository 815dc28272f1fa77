package raw

import (
	"context"
	"crypto/tls"

	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/kconn"
)

// Login is how a client gets in. A nil Login uses neither TLS nor SASL.
type Login struct {
	TLS  *tls.Config
	SASL sasl.Mechanism
}

func (l *Login) dial(ctx context.Context, addr string) (*kconn.Conn, error) {
	d := kconn.Dialer{ClientID: "bench"}
	if l != nil {
		d.TLS, d.SASL = func(string) *tls.Config { return l.TLS }, []sasl.Mechanism{l.SASL}
	}
	return d.Init().Dial(ctx, addr)
}
