//go:build stories

package e2e_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testhaproxy"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// The ports that init chooses for an address with the first: that of broker 1, the admin API's, and the one for the balancers' checks.
const (
	frontPort  = ":19092"
	brokerPort = ":19101"
	adminPort  = ":9644"
	healthPort = ":9645"
)

// A broker has a port for its own site, and one for the other.
const (
	nearPort = ":9093"
	farPort  = ":9094"
)

// country has two sites with 20 ms between them, each with a broker, two machines for Lockstep and one for HAProxy. All
// are loopback addresses. A site knows the other's machines under further addresses, which lead over the link. So each
// machine's copy of a generated file has other addresses, and differs in nothing else.
type country struct {
	*firstHour // where init runs
	sites      [2]*place
	link       relay.Link
	ca         *tlstest.CA  // nil without SASL_SSL
	crossed    atomic.Int64 // connections that a balancer has sent over the link
}

// place is one site.
type place struct {
	name      string
	n         int // the last byte of its first address
	kafka     *testkafka.Cluster
	machines  [2]*firstHour
	balancer  *firstHour
	instances [2]*testkafka.Process
	haproxy   *testkafka.Process
}

// These are added to the last byte of a site's first address, which is its balancer's.
const (
	nearBroker = 5
	farBroker  = 6
	overLink   = 100
)

func (c *country) ip(n int) string { return fmt.Sprint(strings.TrimSuffix(c.host, "1"), n) }

// address is the clients' one address.
func (c *country) address() string { return c.host + frontPort }

func (c *country) other(p *place) *place {
	if p == c.sites[0] {
		return c.sites[1]
	}
	return c.sites[0]
}

// newCountry starts the brokers, and saves a client's properties under each cluster's name. The first cluster gets the
// topics orders and audit.
func newCountry(t *testing.T, first, second string, secure bool) *country {
	return newCountryWith(t, &binary, first, second, secure)
}

func newCountryWith(t *testing.T, b *e2e.Binary, first, second string, secure bool) *country {
	c := &country{firstHour: newFolderWith(t, b), link: relay.Link{Delay: 10 * time.Millisecond}}
	haproxy := testhaproxy.Path(t)
	if secure {
		c.ca = tlstest.NewCA(t)
		c.save("ca.pem", string(c.ca.PEM))
		c.ca.Files(t, c.dir, "front", "front", c.host)
	}
	for i, name := range []string{first, second} {
		p := &place{name: name, n: 10 * (i + 1), balancer: newFolderWith(t, b)}
		require.NoError(t, os.Symlink(haproxy, filepath.Join(p.balancer.dir, "haproxy")))
		c.sites[i], p.balancer.host = p, c.ip(p.n)
		c.startKafka(p)
		for j := range p.machines {
			p.machines[j] = newFolderWith(t, b)
			p.machines[j].host = c.ip(p.n + 1 + j)
			for _, port := range []string{frontPort, brokerPort, healthPort} {
				c.bridge(p.n+1+j, port)
			}
		}
	}
	// This serves the clients that have no c.dial.
	for _, port := range []string{frontPort, brokerPort} {
		_, err := (&relay.Relay{Via: c.dial, Carry: carryResets}).Listen(t, c.host+port, c.host+port)
		require.NoError(t, err)
	}
	t.Cleanup(c.link.Resume)
	for _, topic := range []string{"orders", "audit"} {
		require.NoError(t, content.CreateTopic(c.ctx, c.sites[0].kafka.Bootstrap(), topic, 1, kept()))
	}
	return c
}

// carryResets passes a balancer's reset on. franz-go would take an orderly close before the first response for a wrong configuration.
func carryResets(client, server net.Conn) {
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() {
		_, _ = io.Copy(server, client) // either side has ended
		_ = server.Close()
	})
	_, err := io.Copy(client, server)
	socket, isSocket := client.(*net.TCPConn)
	if err != nil && isSocket {
		_ = socket.SetLinger(0)
	}
	_ = client.Close()
}

// dial is how clients at neither site connect. For them, the name leads to the first balancer that takes a connection.
func (c *country) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	port, named := strings.CutPrefix(address, c.host+":")
	if !named {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	for _, p := range c.sites {
		conn, err = new(net.Dialer).DialContext(ctx, network, p.balancer.host+":"+port)
		if err == nil {
			break
		}
	}
	return conn, err
}

// bridge lets the other site reach a port. The news that nothing listens there has to cross the link too, so a lost site is silent.
func (c *country) bridge(n int, port string) {
	_, err := (&relay.Relay{Via: func(ctx context.Context, network, address string) (net.Conn, error) {
		if conn, err := new(net.Dialer).DialContext(ctx, network, address); err == nil {
			return conn, nil
		}
		ended, other := net.Pipe()
		return ended, other.Close()
	}, Carry: func(client, server net.Conn) {
		if port == frontPort || port == brokerPort {
			c.crossed.Add(1)
		}
		c.link.Carry(client, server)
	}}).Listen(c.T, c.ip(n+overLink)+port, c.ip(n)+port)
	require.NoError(c, err)
}

func (c *country) startKafka(p *place) {
	near, far := c.ip(p.n+nearBroker), c.ip(p.n+farBroker+overLink)
	protocol, login := "PLAINTEXT", ""
	props := map[string]string{"broker.session.timeout.ms": "9000"} // Kafka's default
	if c.ca != nil {
		cert, key := c.ca.Issue(c.T, p.name, near, far)
		c.save(p.name+".pem", string(key)+string(cert))
		const module = "org.apache.kafka.common.security.plain.PlainLoginModule required "
		jaas := fmt.Sprintf(module+`user_lockstep=%[1]q user_app=%[1]q;`, clientPassword)
		maps.Copy(props, map[string]string{
			"ssl.keystore.type": "PEM", "ssl.keystore.location": filepath.Join(c.dir, p.name+".pem"), "sasl.enabled.mechanisms": "PLAIN",
			"listener.name.near.plain.sasl.jaas.config": jaas, "listener.name.far.plain.sasl.jaas.config": jaas,
		})
		protocol = "SASL_SSL"
		login = fmt.Sprintf("sasl.mechanism=PLAIN\nsasl.jaas.config="+module+
			"username=\"lockstep\" password=%q;\nssl.truststore.location=ca.pem\n", clientPassword)
	}
	p.kafka = testkafka.Start(c.T, testkafka.Options{Name: p.name, Props: props, Listeners: []testkafka.Listener{
		{Name: "NEAR", Protocol: protocol, Listen: near + nearPort, Advertised: near + nearPort},
		{Name: "FAR", Protocol: protocol, Listen: c.ip(p.n+farBroker) + farPort, Advertised: far + farPort},
	}})
	c.bridge(p.n+farBroker, farPort)
	c.save(p.name+".properties", "bootstrap.servers="+near+nearPort+"\nsecurity.protocol="+protocol+"\n"+login)
}

// hosts returns a site's machines as --hosts takes them.
func (p *place) hosts() string { return p.machines[0].host + "," + p.machines[1].host }

// distribute gives a site's machines their copies of Lockstep's file, and its balancer that of the named one.
func (c *country) distribute(p *place, balancerFile string) {
	o := c.other(p)
	for _, m := range p.machines {
		m.install(strings.ReplaceAll(c.read("lockstep.yaml"), c.ip(o.n+nearBroker)+nearPort, c.ip(o.n+farBroker+overLink)+farPort))
	}
	p.balancer.save(balancerFile, strings.NewReplacer(
		c.host+":", p.balancer.host+":", c.ip(o.n+1)+":", c.ip(o.n+1+overLink)+":", c.ip(o.n+2)+":", c.ip(o.n+2+overLink)+":",
	).Replace(c.read(balancerFile)))
}

// install saves Lockstep's file on a machine. The machines of a test share their interfaces, so each listens only on its own address.
func (h *firstHour) install(file string) {
	own := strings.NewReplacer("0.0.0.0:", h.host+":", "\nadmin:\n", "\nadmin:\n  address: "+h.host+adminPort+"\n")
	h.save("lockstep.yaml", own.Replace(file))
}

// start runs the commands for Lockstep and HAProxy at a site.
func (p *place) start(serve, haproxy string) {
	for i := range p.machines {
		p.startInstance(i, serve)
	}
	p.haproxy = p.balancer.serve(haproxy)
}

// startInstance names the instance, because the machines of a test share the host name that would do so.
func (p *place) startInstance(i int, serve string) {
	p.instances[i] = p.machines[i].serve(fmt.Sprintf("env LOCKSTEP_INSTANCE_ID=%s-%d %s", p.name, i+1, serve))
}

// lose takes a site's power away. The link goes first, so the other site hears no connection end.
func (c *country) lose(p *place) {
	c.link.Stall()
	for _, process := range []*testkafka.Process{p.haproxy, p.instances[0], p.instances[1]} {
		require.NoError(c, process.Kill())
	}
	require.NoError(c, p.kafka.Kill(1))
}

// restore brings the link and the broker of a lost site back.
func (c *country) restore(p *place) {
	c.link.Resume()
	require.NoError(c, p.kafka.StartBroker(c.ctx, 1))
}

// clientPassword must be found in no log and no response.
const clientPassword = "c4nary-client"
