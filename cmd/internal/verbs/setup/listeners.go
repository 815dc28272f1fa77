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
	// brokerPortOffset is added to a listener's port to get the port of broker 0.
	brokerPortOffset = 8
	// spareIDs is the minimum number of ports that are reserved above the highest broker id's port, for brokers that are added later.
	spareIDs = 10
	// firstEphemeral is the lowest port that Linux gives to outgoing connections by default.
	firstEphemeral = 32768

	certificateName, keyName = "listener.crt", "listener.key"
)

// hostPort splits a flag's address into host and port. It fails if the host is empty or a wildcard, or if the port is invalid, because
// clients can't connect to such an address.
func hostPort(flag, address string) (host string, port int, _ error) {
	host, text, _ := net.SplitHostPort(address)
	n, err := strconv.ParseUint(text, 10, 16)
	ip := net.ParseIP(host)
	noPort := err != nil || n == 0
	wildcard := ip != nil && ip.IsUnspecified() // An address such as 0.0.0.0 can be listened on, but doesn't identify a machine.
	if noPort || host == "" || wildcard {
		return "", 0, fmt.Errorf("%s %q is not the host:port under which others reach this machine", flag, address)
	}
	return host, int(n), nil
}

func loopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// listeners returns the configuration's only listener, the front. Its range of ports covers the broker ids of both clusters.
func (p *draft) listeners() ([]config.Listener, error) {
	host, port, err := hostPort("--address", p.Address)
	if err != nil {
		return nil, err
	}
	highest := int(slices.Max(slices.Concat(p.src.brokers, p.dst.brokers, []int32{0})))
	count := roundUp(highest+1+spareIDs, 50)
	if port+brokerPortOffset+count-1 > 65535 {
		return nil, fmt.Errorf("broker id n gets the port %d+n, so the ids up to %d don't fit: give --address a lower port, "+
			"or use --offline and replace broker_ports with a name for each broker (sni in docs/how-to/listeners.md)",
			port+brokerPortOffset, highest)
	}
	secure, err := p.listenerTLS(host)
	if err != nil {
		return nil, err
	}
	front := config.Listener{
		Address: net.JoinHostPort(host, strconv.Itoa(port)), TLS: secure,
		BrokerPorts: config.PortRange{First: port + brokerPortOffset, Last: port + brokerPortOffset + count - 1},
	}
	if !loopback(host) || p.sites != nil { // The host may be a load balancer's, so listen on all interfaces.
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

// listenerTLS returns the listeners' TLS settings. It enables TLS if a certificate was given. It also enables TLS if either cluster uses
// it, because the clients' logins pass through the listeners.
func (p *draft) listenerTLS(host string) (t config.ListenerTLS, err error) {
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
		CertFile: filepath.Join(p.files.secretsDir, certificateName),
		KeyFile:  filepath.Join(p.files.secretsDir, keyName),
	}
	// Reuse the certificate of an earlier run if it is still valid, because clients may already trust it.
	cert, _ := os.ReadFile(t.CertFile)
	key, _ := os.ReadFile(t.KeyFile)
	if had, bad := tls.X509KeyPair(cert, key); bad != nil || had.Leaf.VerifyHostname(host) != nil || time.Now().After(had.Leaf.NotAfter) {
		cert, key, err = selfSigned(host)
		if err != nil {
			return t, fmt.Errorf("make a certificate for the listeners: %w", err)
		}
	}
	_, err = p.files.addSecret(certificateName, cert)
	if err == nil {
		_, err = p.files.addSecret(keyName, key)
	}
	return t, err
}

// selfSigned creates a self-signed certificate for a host. The certificate can't sign other certificates, so a client that trusts it trusts
// only this host.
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

// adminConfig returns the settings of the admin API. It adds a token if other machines can reach the admin address.
func (p *draft) adminConfig() (a config.Admin, err error) {
	a.Address = p.Admin
	if p.sites != nil {
		a.HealthAddress, err = p.healthAddress()
		if err != nil {
			return a, err
		}
	}
	if host, _, bad := net.SplitHostPort(p.Admin); bad == nil && !loopback(host) {
		token, _ := os.ReadFile(filepath.Join(p.files.secretsDir, "admin-token")) // reuse the token of an earlier run
		if len(token) == 0 {
			token = []byte(rand.Text() + "\n")
		}
		a.TokenFile, err = p.files.addSecret("admin-token", token)
	}
	return a, err
}

// listenerNotes returns remarks for the operator about what could keep clients from using the listeners.
func (p *draft) listenerNotes(c *config.Config) (notes []string) {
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
		notes = append(notes, "The listeners use TLS, although "+p.src.displayName()+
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

// loginNotes returns a remark if Lockstep's own logins differ between the clusters, because the clients' logins then probably differ too.
func (p *draft) loginNotes() []string {
	switch from, to := p.src.Login.SASL, p.dst.Login.SASL; {
	case from.Mechanism == to.Mechanism && (p.OneWay || from.Username == to.Username):
		return nil
	case p.OneWay:
		// Don't suggest swapping logins. Swapping needs a ledger on both clusters, and the source of a one-way mirror has none.
		return []string{
			"The two logins are of different kinds. Clients keep theirs at a switch, so " +
				p.dst.displayName() + " must accept those of " + p.src.displayName(),
		}
	}
	return []string{
		"Lockstep's logins differ between the clusters. " +
			"If those of the clients do too, let Lockstep swap them before you give clients its address (docs/how-to/logins.md)",
	}
}
