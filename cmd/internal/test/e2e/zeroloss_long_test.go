//go:build long

package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// told is a record at the offset of which a producer or a consumer has heard.
type told struct {
	topic  string
	offset int64
	value  string
}

// Each round kills the site that has the clients, and then lets it follow again, so the direction alternates. The topic orders
// is protected. The topic audit has the same load without protection, and is the control.
//
// LOCKSTEP_DEATHS sets the number of rounds.
func TestZeroLossOutlivesEachSite(t *testing.T) {
	deaths, err := strconv.Atoi(cmp.Or(os.Getenv("LOCKSTEP_DEATHS"), "4"))
	require.NoError(t, err)
	c := newCountry(t, "primary", "standby", false)
	c.ctx = withTimeout(t, time.Duration(2+2*deaths)*time.Minute)
	b := &business{country: c, primary: c.sites[0], standby: c.sites[1]}
	c.run(fmt.Sprintf("lockstep init --standby --zero-loss orders --source primary.properties --destination standby.properties --address %s "+
		"--hosts primary=%s --hosts standby=%s", c.address(), b.primary.hosts(), b.standby.hosts()))
	for _, p := range c.sites {
		c.distribute(p, "lockstep-haproxy-"+p.name+".cfg")
		for _, m := range p.machines {
			m.ctx = c.ctx
		}
		b.boot(p)
	}
	lost := map[string]int{}
	for round := range deaths {
		dies := c.sites[round%2]
		left := c.other(dies)
		b.settled(dies)
		left.machines[0].say("lockstep status", `Zero loss: 1 topic protected now \(orders\)`)
		heard := c.dieUnderLoad(dies, round)
		report := strings.Join(strings.Fields(left.machines[1].once("lockstep switch --lost --to "+left.name, "Switched: ")), " ")
		require.Contains(t, report, "Nothing that a front has acknowledged or shown is missing in orders")
		kept := c.readAll(left, round)
		for r := range heard {
			if !kept[r] {
				lost[r.topic]++
			}
		}
		t.Logf("Death %d, of %s: clients have heard of %d records. Lost so far: %v.", round+1, dies.name, len(heard), lost)
		require.Zero(t, lost["orders"])
		if round+1 < deaths {
			c.restore(dies)
			b.boot(dies)
			b.agree(left)
			dies.machines[0].say("lockstep failback --all", "Mirroring again")
		}
	}
	require.Positive(t, lost["audit"], "the control must lose records")
}

// plainClient returns a client at a site, where the one address leads to that site's balancer.
func (c *country) plainClient(p *place, opts ...kgo.Opt) *kgo.Client {
	return groupClient(c.T, c.address(), append(opts, kgo.ProducerLinger(0), kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		return (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx, network, strings.Replace(address, c.host+":", p.balancer.host+":", 1))
	}))...)
}

// dieUnderLoad kills a site while it has a producer and a consumer for each topic, and returns all that those have heard of.
func (c *country) dieUnderLoad(p *place, round int) map[told]bool {
	var mu sync.Mutex
	heard, acknowledged, waits := map[told]bool{}, map[string]int{}, map[string][]time.Duration{}
	hear := func(r *kgo.Record) {
		mu.Lock()
		defer mu.Unlock()
		if strings.HasPrefix(string(r.Value), fmt.Sprint(round, "/")) { // earlier rounds have been judged
			heard[told{r.Topic, r.Offset, string(r.Value)}] = true
		}
	}
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	var working sync.WaitGroup
	for _, topic := range []string{"orders", "audit"} {
		producer, consumer := c.plainClient(p), c.plainClient(p, kgo.ConsumeTopics(topic))
		working.Go(func() {
			defer producer.Close()
			for n := 0; backoff.Sleep(ctx, 2*time.Millisecond); n++ {
				sent := time.Now()
				producer.Produce(ctx, &kgo.Record{Topic: topic, Value: fmt.Append(nil, round, "/", n)}, func(r *kgo.Record, err error) {
					if err == nil {
						hear(r)
						mu.Lock()
						defer mu.Unlock()
						acknowledged[topic], waits[topic] = acknowledged[topic]+1, append(waits[topic], time.Since(sent))
					}
				})
			}
		})
		working.Go(func() {
			defer consumer.Close()
			for ctx.Err() == nil {
				consumer.PollFetches(ctx).EachRecord(hear)
			}
		})
	}
	until(ctx, c.T, "both producers are at work", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return min(acknowledged["orders"], acknowledged["audit"]) > 1000
	})
	c.lose(p)
	cancel()
	working.Wait()
	mu.Lock()
	defer mu.Unlock()
	for topic, all := range waits {
		slices.Sort(all)
		c.Logf("The median wait for %s was %s.", topic, all[len(all)/2].Round(time.Millisecond))
	}
	return heard
}

// readAll writes a last record to each topic, and reads up to those.
func (c *country) readAll(p *place, round int) map[told]bool {
	cl, last := c.plainClient(p, kgo.ConsumeTopics("orders", "audit")), fmt.Sprint("the end of round ", round)
	defer cl.Close()
	ctx, cancel := context.WithTimeout(c.ctx, 90*time.Second)
	defer cancel()
	require.NoError(c, cl.ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte(last)}, &kgo.Record{Topic: "audit", Value: []byte(last)}).FirstErr())
	kept := map[told]bool{}
	for ends := 0; ends < 2; {
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			if kept[told{r.Topic, r.Offset, string(r.Value)}] = true; string(r.Value) == last {
				ends++
			}
		})
		require.NoError(c, ctx.Err())
	}
	return kept
}
