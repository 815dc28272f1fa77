package lab

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/bench/link"
	"github.com/lockstep-kafka/lockstep/bench/raw"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// The user and the password with which peers log in by SCRAM-SHA-512.
const (
	User     = "bench"
	Password = "bench-password"
)

// Clients of a front have the same password. No broker knows SwappedUser, so it only gets in where its login is swapped.
const (
	ClientUser  = "client"
	SwappedUser = "swapped"
)

const secureListener = "SECURE"

// Certificate is the file with the brokers' certificate, which is its own authority.
func (l *Lab) Certificate() string { return filepath.Join(l.Dir, "brokers.crt") }

// Keystore is the file with that certificate and its key.
func (l *Lab) Keystore() string { return filepath.Join(l.Dir, "brokers.pem") }

func (l *Lab) writeCertificate() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	self := &x509.Certificate{
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(48 * time.Hour),
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1), net.ParseIP(link.There)},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	self.Subject.CommonName = "broker"
	cert, err := x509.CreateCertificate(rand.Reader, self, self, key.Public(), key)
	if err != nil {
		return err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	public := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	both := append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), public...)
	return errors.Join(os.WriteFile(l.Certificate(), public, 0o600), os.WriteFile(l.Keystore(), both, 0o600))
}

// secure gives a broker a listener with TLS and SCRAM, which also takes unsigned tokens.
func (l *Lab) secure(o *testkafka.Options, broker int, at Relayed) {
	o.Listeners = append(o.Listeners, testkafka.Listener{
		Name:       secureListener,
		Broker:     broker,
		Protocol:   "SASL_SSL",
		Listen:     at.Inner,
		Advertised: at.Outer,
	})
	maps.Copy(o.Props, map[string]string{
		"listener.name.secure.ssl.keystore.type": "PEM", "listener.name.secure.ssl.keystore.location": l.Keystore(),
		"listener.name.secure.sasl.enabled.mechanisms": "SCRAM-SHA-512,OAUTHBEARER",
		"listener.name.secure.oauthbearer.sasl.jaas.config": "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule " +
			`required unsecuredLoginStringClaim_sub="broker";`,
		"listener.name.secure.scram-sha-512.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
	})
}

// Login returns that of a client, at the source's secure listener or at a front with the same certificate.
func (l *Lab) Login(user string) (*raw.Login, error) {
	return raw.NewLogin(l.Certificate(), user, Password)
}

// AddUsers creates [User] and [ClientUser].
func AddUsers(ctx context.Context, c *testkafka.Cluster) error {
	adm, err := Admin(c)
	if err != nil {
		return err
	}
	defer adm.Close()
	done, err := adm.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{
		{User: User, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: Password},
		{User: ClientUser, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: Password},
	})
	err = errors.Join(err, done.Error())
	if err != nil {
		return fmt.Errorf("add the users: %w", err)
	}
	return nil
}

// Secured returns a lab with the same source and a new destination of three brokers, whose topics have three replicas.
// Its peers log in on both sides. They reach the destination through relays, which the caller starts. The caller calls
// end, and not Close.
func (l *Lab) Secured(ctx context.Context) (_ *Lab, relays []Relayed, end func(), err error) {
	ports, err := testkafka.ReservePorts(2 * replicas)
	if err != nil {
		return nil, nil, nil, err
	}
	o := l.broker("secured")
	for i := range replicas {
		relays = append(relays, Relayed{Outer: ports.Addr(2 * i), Inner: ports.Addr(2*i + 1)})
		l.secure(&o, i+1, relays[i])
	}
	site, stop, err := l.replicated(ctx, o)
	if err != nil {
		ports.Release()
		return nil, nil, nil, err
	}
	site.LogsIn = true
	end = func() {
		stop()
		ports.Release()
	}
	if err := errors.Join(AddUsers(ctx, site.Source), AddUsers(ctx, site.Dest)); err != nil {
		end()
		return nil, nil, nil, err
	}
	return site, relays, end, nil
}
