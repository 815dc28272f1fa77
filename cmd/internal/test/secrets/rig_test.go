package secrets

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

const instanceIP = "127.0.2.11"

// rig is one instance that mirrors the topic t. A play fills in the settings, in which @/ stands for the folder of the
// files, and then calls start.
type rig struct {
	*world.World
	dir string
	ca  *tlstest.CA // of the listener and the brokers

	plan      world.Plan
	adminKeys string
	keysOf    [2]string
	direct    []kgo.Opt // for clients of the brokers themselves

	in       *world.Installation
	node     *world.Node
	producer *kgo.Client
	broker   atomic.Pointer[tls.Certificate]

	mu    sync.Mutex
	shown []*x509.Certificate // to the brokers
}

func run(t *testing.T, f func(*rig)) {
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		r := &rig{World: w, dir: t.TempDir(), ca: tlstest.NewCA(t), plan: world.Plan{
			Shape: world.TwoSites, Instances: [2][]string{1: {"one"}}, Brokers: 1,
			Mirrors: []world.Mirror{{Name: "dc1", Keys: `topics: {include: [".*"]}`}},
		}}
		f(r)
	})
}

// inEachForm is run for the file with clusters, and for the older one, whose source has connections of its own.
func inEachForm(t *testing.T, f func(*rig)) {
	for _, shape := range []world.Shape{world.TwoSites, world.Alone} {
		t.Run(string(shape), func(t *testing.T) {
			run(t, func(r *rig) {
				r.plan.Shape = shape
				f(r)
			})
		})
	}
}

func (r *rig) path(name string) string { return filepath.Join(r.dir, name) }

func (r *rig) write(name string, lines ...string) {
	tlstest.Write(r, r.path(name), []byte(strings.Join(lines, "\n")+"\n"))
}

func (r *rig) remove(name string) { require.NoError(r, os.Remove(r.path(name))) }

// listenerTLS gives the listener a certificate, and further keys.
func (r *rig) listenerTLS(keys string) {
	r.ca.Files(r, r.dir, "listener", "first", instanceIP)
	r.plan.ListenerKeys += ", tls: {enabled: true, cert_file: @/listener.crt, key_file: @/listener.key" + keys + "}"
}

// brokersTLS makes the brokers note each certificate that they are shown.
func (r *rig) brokersTLS() {
	r.signBrokers(r.ca)
	r.write("brokers.pem", string(r.ca.PEM))
	r.ca.Files(r, r.dir, "own", "lockstep")
	r.plan.ClusterKeys += ", tls: {enabled: true, ca_file: @/brokers.pem, cert_file: @/own.crt, key_file: @/own.key}"
	r.plan.Fake = append(r.plan.Fake, kfake.TLS(&tls.Config{
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return r.broker.Load(), nil },
		ClientAuth:     tls.RequestClientCert,
		VerifyConnection: func(c tls.ConnectionState) error {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.shown = append(r.shown, c.PeerCertificates[:min(len(c.PeerCertificates), 1)]...)
			return nil
		},
	}))
	r.direct = append(r.direct, kgo.Dialer(r.dialBroker))
}

// dialBroker trusts any certificate, because the plays change the brokers'.
func (r *rig) dialBroker(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := r.Host.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return tls.Client(c, &tls.Config{InsecureSkipVerify: true}), nil
}

func (r *rig) signBrokers(ca *tlstest.CA) {
	r.broker.Store(new(ca.Certificate(r, "broker", "127.0.1.1", "127.0.2.1")))
}

// seen returns the certificates that the brokers were shown since the last call.
func (r *rig) seen() []*x509.Certificate {
	r.mu.Lock()
	defer r.mu.Unlock()
	seen := r.shown
	r.shown = nil
	return seen
}

func (r *rig) start() {
	r.in = r.Install(r.plan)
	r.node = r.in.Sites[1].Nodes[0]
	require.NoError(r, r.in.Sites[0].Cluster.CreateTopic("t", 1, nil))
	r.serve(r.node, nil)
	r.producer = r.Client(r.Host, r.in.Sites[0].Cluster.Addr(0), append(r.direct, kgo.DefaultProduceTopic("t"))...)
	r.copies()
}

// serve starts an instance whose file is edited by pairs of texts.
func (r *rig) serve(n *world.Node, edits []string) {
	f := n.File()
	f.KeysOf = r.keysOf
	edits = append(edits, "admin: {address: \""+f.Admin+"\"", "admin: {address: \""+f.Admin+"\""+r.adminKeys)
	text := strings.NewReplacer(edits...).Replace(f.String())
	tlstest.Write(r, filepath.Join(n.Dir, "lockstep.yaml"), []byte(strings.ReplaceAll(text, "@/", r.dir+"/")))
	i, err := n.Serve()
	require.NoError(r, err)
	require.NoError(r, i.AwaitReady(time.Minute))
}

// copied writes a record to the source, and reports whether it arrives in time.
func (r *rig) copied(limit time.Duration) bool {
	record := kgo.StringRecord("x")
	require.NoError(r, r.producer.ProduceSync(r.Context(), record).FirstErr())
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		p := r.in.Sites[1].Cluster.PartitionInfo("t", 0)
		if p != nil && p.HighWatermark > record.Offset {
			return true
		}
	}
	return false
}

func (r *rig) copies() {
	r.Helper()
	require.True(r, r.copied(2*time.Minute), "the copying has stopped")
}

// dropConnections makes everybody connect to the brokers again.
func (r *rig) dropConnections() {
	for _, s := range r.in.Sites {
		s.Cluster.Down()
		s.Cluster.Up()
	}
}

// client returns the TLS settings of a client with a certificate. It resumes its sessions.
func (r *rig) client(ca *tlstest.CA, subject string) *tls.Config {
	cert := ca.Certificate(r, subject)
	return &tls.Config{
		RootCAs: r.ca.Pool, ServerName: instanceIP, ClientSessionCache: tls.NewLRUClientSessionCache(1),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
	}
}

// dial connects to the front, and waits for the response to one request. Without settings it uses no TLS.
func (r *rig) dial(settings *tls.Config, login ...sasl.Mechanism) (*kconn.Conn, error) {
	d := &kconn.Dialer{DialFunc: r.Host.DialContext, ClientID: "app", SASL: login, RequestTimeout: 2 * time.Hour}
	if settings != nil {
		d.TLS = func(string) *tls.Config { return settings }
	}
	c, err := d.Init().Dial(r.Context(), r.node.Address(world.FrontPort))
	if err != nil {
		return nil, err
	}
	r.Cleanup(func() { _ = c.Close() })
	return c, r.ask(c)
}

func (r *rig) open(settings *tls.Config, login ...sasl.Mechanism) *kconn.Conn {
	r.Helper()
	c, err := r.dial(settings, login...)
	require.NoError(r, err)
	return c
}

func (r *rig) refused(settings *tls.Config, login ...sasl.Mechanism) {
	r.Helper()
	_, err := r.dial(settings, login...)
	require.Error(r, err)
}

func (r *rig) ask(c *kconn.Conn) error {
	ctx, cancel := context.WithTimeout(r.Context(), time.Second)
	defer cancel()
	_, err := c.Request(ctx, kmsg.NewPtrMetadataRequest())
	return err
}

// poll begins a Fetch that the broker would keep for an hour. The channel closes when that ends.
func (r *rig) poll(c *kconn.Conn) <-chan struct{} {
	q := kmsg.NewPtrFetchRequest()
	q.Version = 12
	q.MaxWaitMillis = 3_600_000
	q.MinBytes = 1 << 20
	p := kmsg.NewFetchRequestTopicPartition()
	p.PartitionMaxBytes = 1 << 20
	p.FetchOffset = r.in.Sites[0].Cluster.PartitionInfo("t", 0).HighWatermark
	q.Topics = []kmsg.FetchRequestTopic{{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		answer, err := c.Request(r.Context(), q)
		assert.Error(r, err, "%+v", answer)
	}()
	time.Sleep(time.Second)
	require.False(r, over(ended), "the broker has not kept the request")
	return ended
}

func over(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// clock returns a function that waits until some time has passed since now.
func clock() (at func(time.Duration)) {
	changed := time.Now()
	return func(d time.Duration) { time.Sleep(time.Until(changed.Add(d))) }
}

// call returns the status of a request to the admin API.
func (r *rig) call(method, path, token string) int {
	q, err := http.NewRequestWithContext(r.Context(), method, "http://"+r.node.Address(world.AdminPort)+path, strings.NewReader("{}"))
	require.NoError(r, err)
	q.Header.Set("Authorization", "Bearer "+token)
	q.Close = true
	answer, err := r.Host.Transport().RoundTrip(q)
	require.NoError(r, err)
	require.NoError(r, answer.Body.Close())
	return answer.StatusCode
}

// lockstep returns what a command prints, with single spaces for its line ends.
func (r *rig) lockstep(line string) string {
	out, problems, _ := r.Shell(r.Context(), r.Host, r.node.Dir, "lockstep "+strings.ReplaceAll(line, "@/", r.dir+"/"))
	return strings.Join(strings.Fields(out+problems), " ")
}

// reports waits for as long as the manual allows, and then expects a cause in the log and in the status.
func (r *rig) reports(cause, flags string) {
	r.Helper()
	time.Sleep(timesIn(after(r.T.T, "## If a file is unusable"))[0])
	require.Contains(r, r.node.ReadLog(), cause)
	require.Contains(r, r.lockstep("status "+flags), cause)
}
