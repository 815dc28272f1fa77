package proxy

import (
	"crypto/tls"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// SNI configures a listener that serves all brokers on one port. Each broker has its own host name, and the server name in a client's TLS
// hello selects the broker.
type SNI struct {
	BootstrapHost  string // the host name for bootstrap
	BrokerHost     string // the pattern of the brokers' host names, with one %d for the broker id
	AdvertisedPort int    // the port that clients get in responses; 0 means the listener's port
}

// bootstrap is the broker id of a connection that any broker may serve.
const bootstrap int32 = -1

// errUnknownSNI is the error for a server name that is neither a broker's nor the bootstrap's.
var errUnknownSNI = errors.New("TLS hello with a server name that is not this listener's")

// brokerNames converts between broker ids and TLS server names, for a listener that serves all brokers on one port ([SNI]).
type brokerNames struct {
	bootstrap, before, after string
	settings                 atomic.Pointer[[2]*tls.Config] // the last argument and result of withNameCheck
}

func newBrokerNames(s SNI) (*brokerNames, error) {
	before, after, ok := strings.Cut(strings.ToLower(s.BrokerHost), "%d")
	n := &brokerNames{bootstrap: strings.ToLower(s.BootstrapHost), before: before, after: after}
	if !ok || strings.Contains(after, "%") || strings.Contains(before, "%") {
		return nil, fmt.Errorf("sni broker_host %q must hold %%d once, for the broker id: else brokers would share an address",
			s.BrokerHost)
	}
	if n.bootstrap == "" {
		return nil, errors.New("sni needs a bootstrap_host")
	}
	if id, ok := n.brokerID(n.bootstrap); ok && id != bootstrap {
		return nil, fmt.Errorf("sni bootstrap_host %s is the name of broker %d: choose another", s.BootstrapHost, id)
	}
	return n, nil
}

// host returns the host name of a broker.
func (n *brokerNames) host(id int32) string {
	return n.before + strconv.Itoa(int(id)) + n.after
}

// brokerID returns the id of the broker with that name, or bootstrap for the bootstrap name.
func (n *brokerNames) brokerID(name string) (id int32, ok bool) {
	name = strings.ToLower(name)
	digits, ok1 := strings.CutPrefix(name, n.before)
	digits, ok2 := strings.CutSuffix(digits, n.after)
	if ok1 && ok2 {
		if v, err := strconv.ParseInt(digits, 10, 32); err == nil && v >= 0 && n.host(int32(v)) == name {
			return int32(v), true
		}
	}
	return bootstrap, name == n.bootstrap
}

// withNameCheck returns a copy of cfg that refuses unknown server names in the handshake. It caches the copy, because TLS session tickets
// are tied to it. An unknown name gets settings without a certificate, because only then does crypto/tls send unrecognized_name rather than
// internal_error.
func (n *brokerNames) withNameCheck(cfg *tls.Config) *tls.Config {
	if s := n.settings.Load(); s != nil && s[0] == cfg {
		return s[1]
	}
	checked := cfg.Clone()
	nobody := &tls.Config{MinVersion: tls.VersionTLS12, SessionTicketsDisabled: true}
	checked.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if _, ok := n.brokerID(hello.ServerName); ok {
			return nil, nil
		}
		if pipe, ok := hello.Conn.(*eventloop.TLSPipe); ok {
			pipe.Refused = n.unknownNameError(hello.ServerName)
		}
		return nobody, nil
	}
	n.settings.Store(&[2]*tls.Config{cfg, checked})
	return checked
}

// unknownNameError returns the error for a TLS hello with a wrong server name.
func (n *brokerNames) unknownNameError(name string) error {
	if name == "" {
		return fmt.Errorf("%w: it names none; clients must connect by host name, to %s", errUnknownSNI, n.bootstrap)
	}
	return fmt.Errorf("%w: %q; bootstrap is %s, broker 0 is %s", errUnknownSNI, name, n.bootstrap, n.host(0))
}
