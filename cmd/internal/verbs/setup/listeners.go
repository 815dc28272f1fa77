package setup

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

const (
	// firstBrokerPort is the distance from a listener's port to that of broker 0.
	firstBrokerPort = 8
	// spareIDs is the least number of broker ids above the highest that get a port, for brokers that are added later.
	spareIDs = 10
	// firstEphemeral is the lowest port that Linux gives to outgoing connections by default.
	firstEphemeral = 32768

	certificateName, keyName = "listener.crt", "listener.key"
)

// hostPort splits a flag's address, which others must be able to connect to.
func hostPort(flag, address string) (host string, port int, _ error) {
	host, text, _ := net.SplitHostPort(address)
	n, err := strconv.ParseUint(text, 10, 16)
	ip := net.ParseIP(host)
	noPort := err != nil || n == 0
	wildcard := ip != nil && ip.IsUnspecified() // An address such as 0.0.0.0 can be listened on, but names no machine.
	if noPort || host == "" || wildcard {
		return "", 0, fmt.Errorf("%s %q is not the host:port under which others reach this machine", flag, address)
	}
	return host, int(n), nil
}

func loopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// listeners returns the front, whose ports fit the broker ids of both clusters.
func (p *plan) listeners() ([]config.Listener, error) {
	host, port, err := hostPort("--address", p.Address)
	if err != nil {
		return nil, err
	}
	highest := int(slices.Max(slices.Concat(p.src.brokers, p.dst.brokers, []int32{0})))
	count := roundUp(highest+1+spareIDs, 50)
	if port+firstBrokerPort+count-1 > 65535 {
		return nil, fmt.Errorf("broker id n gets the port %d+n, so the ids up to %d don't fit: give --address a lower port, "+
			"or use --offline and replace broker_ports with a name for each broker (sni in docs/how-to/listeners.md)",
			port+firstBrokerPort, highest)
	}
	secure, err := p.listenerTLS(host)
	if err != nil {
		return nil, err
	}
	front := config.Listener{
		Address: net.JoinHostPort(host, strconv.Itoa(port)), TLS: secure,
		BrokerPorts: config.PortRange{First: port + firstBrokerPort, Last: port + firstBrokerPort + count - 1},
	}
	if !loopback(host) || p.sites != nil { // the name may be that of a load balancer
		front.Address = net.JoinHostPort(anyHost(host), strconv.Itoa(port))
		front.AdvertisedHost = host
	}
	if p.sites != nil {
		front.ProxyProtocol = config.ProxyAllowed
	}
	return []config.Listener{front}, nil
}

func roundUp(n, step int) int { return (n + step - 1) / step * step }

func anyHost(host string) string {
	if ip := net.ParseIP(host); ip != nil && ip.To4() == nil {
		return "::"
	}
	return "0.0.0.0"
}

// listenerTLS switches TLS on if a cluster has it, because the clients' logins pass through the listeners.
func (p *plan) listenerTLS(host string) (t config.ListenerTLS, err error) {
	switch {
	case p.CertFile != "":
		t.Enabled = true
		t.CertFile, err = filepath.Abs(p.CertFile)
		if err == nil {
			t.KeyFile, err = filepath.Abs(p.KeyFile)
		}
		if err == nil && !p.Offline {
			_, err = t.Server("the listeners")
		}
		return t, err
	case !p.src.Login.TLS.Enabled && !p.dst.Login.TLS.Enabled:
		return t, nil
	}
	t = config.ListenerTLS{
		Enabled:  true,
		CertFile: filepath.Join(p.files.dir, certificateName),
		KeyFile:  filepath.Join(p.files.dir, keyName),
	}
	// Clients may already trust the certificate of an earlier run.
	cert, _ := os.ReadFile(t.CertFile)
	key, _ := os.ReadFile(t.KeyFile)
	if had, bad := tls.X509KeyPair(cert, key); bad != nil || had.Leaf.VerifyHostname(host) != nil || time.Now().After(had.Leaf.NotAfter) {
		cert, key, err = selfSigned(host)
		if err != nil {
			return t, fmt.Errorf("make a certificate for the listeners: %w", err)
		}
	}
	_, err = p.files.add(certificateName, cert)
	if err == nil {
		_, err = p.files.add(keyName, key)
	}
	return t, err
}

// selfSigned makes a certificate that can't sign others, so trusting it means trusting only this host.
func selfSigned(host string) (cert, key []byte, _ error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	c := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Lockstep"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(2, 0, 0),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, BasicConstraintsValid: true,
	}
	if ip := net.ParseIP(host); ip != nil {
		c.IPAddresses = []net.IP{ip}
	} else {
		c.DNSNames = []string{host}
	}
	cert, err = x509.CreateCertificate(rand.Reader, c, c, &private.PublicKey, private)
	if err != nil {
		return nil, nil, err
	}
	key, err = x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), nil
}

// admin adds a token if other machines can reach the admin address.
func (p *plan) admin() (a config.Admin, err error) {
	a.Address = p.Admin
	if p.sites != nil {
		a.HealthAddress, err = p.healthAddress()
		if err != nil {
			return a, err
		}
	}
	if host, _, bad := net.SplitHostPort(p.Admin); bad == nil && !loopback(host) {
		token, _ := os.ReadFile(filepath.Join(p.files.dir, "admin-token")) // of an earlier run
		if len(token) == 0 {
			token = []byte(rand.Text() + "\n")
		}
		a.TokenFile, err = p.files.add("admin-token", token)
	}
	return a, err
}

// listenerNotes says what stands between the clients and the listeners.
func (p *plan) listenerNotes(c *config.Config) (notes []string) {
	front := c.Listeners[0]
	switch {
	case loopback(front.AdvertisedHost):
		notes = append(notes, "Only clients on this machine can connect. For others, run this again with --force and --address HOST:PORT")
	case p.sites == nil:
		notes = append(notes, "Clients need a load balancer in front of several instances. "+
			"To get a configuration for HAProxy, run this again with --force and --hosts")
	}
	if front.TLS.Enabled && p.CertFile == "" {
		notes = append(notes, fmt.Sprintf(
			"The listeners have a self-signed certificate, so clients must trust %s. "+
				"To use one that they trust already, run this again with --force, --cert-file and --key-file",
			front.TLS.CertFile))
	}
	if front.TLS.Enabled && !p.src.Login.TLS.Enabled {
		notes = append(notes, "The listeners use TLS, although "+p.src.called()+
			" doesn't. Give clients that security.protocol together with the new address")
	}
	if !slices.Contains(p.mirror.Topics.Include, ".*") {
		notes = append(notes, "Only some topics are mirrored. After a switch, the front's clients no longer see the others")
	}
	notes = append(notes, p.loginNotes()...)
	if p.src.Login.TLS.CertFile+p.dst.Login.TLS.CertFile != "" {
		notes = append(notes, "Clients' certificates end at Lockstep. "+
			"If the brokers demand one, give the listeners client_identity or broker_certificate (docs/how-to/listeners.md)")
	}
	if last := front.BrokerPorts.Last; last >= firstEphemeral {
		notes = append(notes, fmt.Sprintf("The ports go up to %d, where an outgoing connection may take one first. "+
			"Reserve them in net.ipv4.ip_local_reserved_ports", last))
	}
	if p.Offline {
		notes = append(notes, p.commands.Sprintf(
			"No cluster was asked, so the ports fit broker ids up to 49, and ACLs are not copied. %s tries the file", problem.Run("check")))
	}
	return notes
}

// loginNotes takes Lockstep's own two logins for a sign of what the clusters give to clients.
func (p *plan) loginNotes() []string {
	switch from, to := p.src.Login.SASL, p.dst.Login.SASL; {
	case from.Mechanism == to.Mechanism && (p.OneWay || from.Username == to.Username):
		return nil
	case p.OneWay: // a read-only cluster rules a swap out
		return []string{
			"The two logins are of different kinds. Clients keep theirs at a switch, so " +
				p.dst.called() + " must accept those of " + p.src.called(),
		}
	}
	return []string{
		"Lockstep's logins differ between the clusters. " +
			"If those of the clients do too, let Lockstep swap them before you give clients its address (docs/how-to/logins.md)",
	}
}
