//go:build long

//test:part sites

package e2e_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// business is a secured installation at two sites, with a producer at each that never restarts.
type business struct {
	*country
	primary, standby *place
	producers        map[*place]*kgo.Client
	acknowledged     []string
	exported         []string
}

func newBusiness(t *testing.T) *business {
	c := newCountry(t, "primary", "standby", true)
	b := &business{country: c, primary: c.sites[0], standby: c.sites[1], producers: map[*place]*kgo.Client{}}
	c.run(fmt.Sprintf("lockstep init --standby --source primary.properties --destination standby.properties --address %s "+
		"--cert-file front.crt --key-file front.key --hosts primary=%s --hosts standby=%s",
		c.address(), b.primary.hosts(), b.standby.hosts()))
	for _, p := range c.sites {
		c.distribute(p, "lockstep-haproxy-"+p.name+".cfg")
		b.boot(p)
	}
	b.settled(b.primary)
	for _, p := range c.sites {
		b.producers[p] = b.client(p)
		b.write(p)
	}
	until(c.ctx, t, "the standby has the first orders", func() bool {
		records, err := oracle.Dump(c.ctx, b.standby.kafka.Bootstrap(), "orders", 0, oracle.ReadCommitted)
		return err == nil && len(records) == len(b.acknowledged)
	})
	return b
}

func (b *business) boot(p *place) {
	p.start("LOCKSTEP_SITE="+p.name+" lockstep serve", "haproxy -f lockstep-haproxy-"+p.name+".cfg")
}

// client returns a client at a site, where the one address leads to that site's balancer.
func (b *business) client(p *place, opts ...kgo.Opt) *kgo.Client {
	dialer := &tls.Dialer{Config: &tls.Config{RootCAs: b.ca.Pool, ServerName: b.host}}
	return groupClient(b.T, b.address(), append(opts, kgo.SASL(plain.Auth{User: "app", Pass: clientPassword}.AsMechanism()),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }),
		kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			port, ok := strings.CutPrefix(address, b.host)
			if !ok {
				return nil, fmt.Errorf("%s is not the clients' one address", address)
			}
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			return dialer.DialContext(ctx, network, p.balancer.host+port)
		}))...)
}

// write has a site's producer write an order.
func (b *business) write(p *place) {
	b.Helper()
	b.writeWith(b.producers[p], p)
}

func (b *business) writeWith(cl *kgo.Client, p *place) {
	b.Helper()
	value := fmt.Sprint(len(b.acknowledged), " from ", p.name)
	done := make(chan error, 1) // franz-go doesn't give a record up once it has sent it
	cl.Produce(b.ctx, &kgo.Record{Topic: "orders", Value: []byte(value)}, func(_ *kgo.Record, err error) { done <- err })
	select {
	case err := <-done:
		require.NoError(b, err, value)
	case <-time.After(90 * time.Second):
		b.Fatalf("the order %q is not acknowledged", value)
	}
	b.acknowledged = append(b.acknowledged, value)
}

// read writes an order, and returns all up to it as a new consumer at that site sees them.
func (b *business) read(p *place) (values []string) {
	b.Helper()
	b.write(p)
	last := b.acknowledged[len(b.acknowledged)-1]
	cl := b.client(p, kgo.ConsumeTopics("orders"), kgo.ConsumerGroup(last), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(b.ctx, 90*time.Second)
	defer cancel()
	for !slices.Contains(values, last) {
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
		require.NoError(b, ctx.Err(), "read %q", values)
	}
	require.NoError(b, cl.CommitUncommittedOffsets(ctx))
	return values
}

// agree waits until every front is open to a cluster.
func (b *business) agree(inUse *place) {
	b.Helper()
	for _, p := range b.sites {
		for _, m := range p.machines {
			until(b.ctx, b.T, m.host+" shows "+inUse.name, func() bool {
				resp, err := http.Get("http://" + m.host + ":9644" + switchover.PathClusters)
				if err != nil {
					return false
				}
				defer resp.Body.Close()
				var s switchover.Sites
				return json.NewDecoder(resp.Body).Decode(&s) == nil && s.InUse == inUse.name && !s.Disputed && s.Shut == "" &&
					s.Clusters[0].Readable && s.Clusters[1].Readable
			})
		}
	}
}

// settled waits until the other cluster follows the one in use.
func (b *business) settled(inUse *place) {
	b.Helper()
	b.agree(inUse)
	b.other(inUse).machines[0].say("lockstep list", " 2 MIRRORING")
}

// failOver gives the one command, and logs how soon a client writes again.
func (b *business) failOver(to *place) string {
	b.Helper()
	began := time.Now()
	report := to.machines[1].once("lockstep switch --lost --to "+to.name, "Switched: .*"+to.name)
	b.write(to)
	b.Logf("A record was acknowledged %s after the command began.", time.Since(began).Round(100*time.Millisecond))
	return report
}

// failBack makes the cluster that was lost follow again, and remembers which records the failback hides.
func (b *business) failBack(lost *place) {
	b.Helper()
	b.agree(b.other(lost))
	lost.machines[0].say("lockstep status", "lockstep failback")
	lost.machines[0].say("lockstep failback --all", "Mirroring again")
	b.settled(b.other(lost))
	for line := range strings.Lines(b.other(lost).machines[0].run("lockstep diverged export --all")) {
		var r struct{ Value []byte }
		require.NoError(b, json.Unmarshal([]byte(line), &r), line)
		if !slices.Contains(b.exported, string(r.Value)) {
			b.exported = append(b.exported, string(r.Value))
		}
	}
}

// audit holds what clients at both sites can read, and what was exported, against the acknowledgements.
func (b *business) audit() {
	b.Helper()
	for _, p := range b.sites {
		visible := b.read(p)
		require.ElementsMatch(b, b.acknowledged, append(visible, b.exported...), "at %s, with these exported: %q", p.name, b.exported)
	}
}

// Whatever crossed the link would get no response while it is silent.
func TestSitesLocalClientsStayLocal(t *testing.T) {
	b := newBusiness(t)
	local := func(p *place) {
		b.link.Stall()
		defer b.link.Resume()
		cl := b.client(p, kgo.TransactionalID("at-"+p.name))
		require.NoError(t, cl.BeginTransaction())
		b.writeWith(cl, p)
		require.NoError(t, cl.EndTransaction(b.ctx, kgo.TryCommit))
		visible := b.read(p)
		require.Equal(t, b.acknowledged, visible)
	}
	local(b.primary)
	b.settled(b.primary)
	b.primary.machines[1].switchTo("standby")
	b.settled(b.standby)
	local(b.standby)
	b.settled(b.standby)

	t.Log("Each instance of a site hangs in turn, and then both, so that its clients go through the other site.")
	for _, hung := range [][]int{{0}, {1}, {0, 1}} {
		for _, i := range hung {
			require.NoError(t, b.primary.instances[i].Signal(syscall.SIGSTOP))
		}
		began, crossed := time.Now(), b.crossed.Load()
		b.write(b.primary)
		t.Logf("With %v hung, a record was acknowledged after %s.", hung, time.Since(began).Round(100*time.Millisecond))
		require.True(t, len(hung) == 1 || b.crossed.Load() > crossed)
		for _, i := range hung {
			require.NoError(t, b.primary.instances[i].Signal(syscall.SIGCONT))
		}
		b.agree(b.standby)
	}
	b.settled(b.standby)
	b.standby.machines[1].switchTo("primary")
	b.settled(b.primary)
	b.audit()
	require.Empty(t, b.exported)
	b.primary.machines[0].once("lockstep check", "^Ready to serve")
}

func TestSitesThePrimaryIsLost(t *testing.T) {
	b := newBusiness(t)
	b.loseTwice(b.primary)
}

func TestSitesTheStandbyIsLost(t *testing.T) {
	b := newBusiness(t)
	b.standby.machines[0].switchTo("standby")
	b.settled(b.standby)
	b.loseTwice(b.standby)
}

// loseTwice kills a site while its cluster has the clients, which takes one command, and again afterwards, which takes none.
func (b *business) loseTwice(lost *place) {
	left := b.other(lost)
	b.write(left)
	b.write(lost)
	b.lose(lost)
	b.failOver(left)
	b.read(left)
	b.restore(lost)
	b.boot(lost)
	b.failBack(lost)
	b.audit()

	b.lose(lost)
	b.read(left)
	require.NoError(b, left.instances[0].Kill())
	left.startInstance(0, "LOCKSTEP_SITE="+left.name+" lockstep serve")
	until(b.ctx, b.T, "the restarted instance is ready", func() bool {
		resp, err := http.Get("http://" + left.machines[0].host + healthPort + "/readyz")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	})
	b.read(left)
	b.restore(lost)
	b.boot(lost)
	b.settled(left)
	lost.machines[1].await("lockstep status --check") // the ledger says MIRRORING from before the loss, while its broker still recovers
	lost.machines[1].switchTo(lost.name)
	b.audit()
}

func TestSitesTheLinkIsCut(t *testing.T) {
	b := newBusiness(t)
	b.link.Stall()
	b.write(b.primary)
	report := b.failOver(b.standby)
	require.Regexp(t, "(?s)primary-1.*primary-2", report, "it names the fronts that may still serve the primary")
	require.NotContains(t, report, "Nothing is missing")
	var stranded []string
	for range 3 {
		b.write(b.standby)
		b.write(b.primary)
		stranded = append(stranded, b.acknowledged[len(b.acknowledged)-1])
	}
	require.Subset(t, b.read(b.primary), stranded)

	began := time.Now()
	b.link.Resume()
	b.agree(b.standby)
	t.Logf("The fronts agreed %s after the link was mended.", time.Since(began).Round(100*time.Millisecond))
	require.NotContains(t, b.read(b.primary), stranded[0])
	b.primary.machines[0].say("lockstep status", "lockstep failback")
	require.Contains(t, log(b.ctx, t, b.primary.kafka.Bootstrap(), "orders"), stranded[2], "nothing is cut without consent")
	b.standby.machines[0].once("lockstep check", "^Ready to serve")

	b.failBack(b.primary)
	require.Subset(t, b.exported, stranded)
	b.audit()
}
