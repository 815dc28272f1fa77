//go:build long

package e2e_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// mortal is an installation at two sites whose cluster in use dies again and again. Each time it comes back to follow the
// other one, so the direction alternates.
type mortal struct {
	business
	inUse *place
}

type mortalOptions struct {
	deaths   int            // that the test needs time for
	flags    string         // for init
	zeroLoss string         // the key's value, for what no flag can say
	prepare  func(*country) // runs before Lockstep does; may be nil
}

func newMortal(t *testing.T, o mortalOptions) *mortal {
	c := newCountry(t, "primary", "standby", false)
	c.ctx = withTimeout(t, time.Duration(2+o.deaths)*time.Minute)
	if o.prepare != nil {
		o.prepare(c)
	}
	m := &mortal{business: business{country: c, primary: c.sites[0], standby: c.sites[1]}, inUse: c.sites[0]}
	c.run(fmt.Sprintf("lockstep init --standby --source primary.properties --destination standby.properties --address %s "+
		"--hosts primary=%s --hosts standby=%s %s", c.address(), m.primary.hosts(), m.standby.hosts(), o.flags))
	if o.zeroLoss != "" {
		before, after, ok := strings.Cut(c.read("lockstep.yaml"), "\n    topics:\n")
		require.True(t, ok, before)
		c.save("lockstep.yaml", before+"\n    zero_loss: "+o.zeroLoss+"\n    topics:\n"+after)
	}
	for _, p := range c.sites {
		c.distribute(p, "lockstep-haproxy-"+p.name+".cfg")
		for _, machine := range p.machines {
			machine.ctx = c.ctx //nolint:fatcontext // each gets the same one, and nothing is nested
		}
		m.boot(p)
	}
	return m
}

// follows waits until all fronts show the cluster in use, and the status says that the other one follows it.
func (m *mortal) follows(andSays string) {
	m.Helper()
	m.agree(m.inUse)
	m.other(m.inUse).machines[0].say("lockstep status", "(?s)^(Ready to fail over:|Moved to standby: a failover now) loses.*"+andSays)
}

// protected also waits until all topics of zero_loss are protected.
func (m *mortal) protected() {
	m.Helper()
	m.follows(`Zero loss: \d+ topics? protected now`)
}

// die kills the cluster in use, alone or with all else at its site, and fails over. It returns the report as one line.
func (m *mortal) die(wholeSite bool) string {
	m.Helper()
	if wholeSite {
		m.lose(m.inUse)
	} else {
		require.NoError(m, m.inUse.kafka.Kill(1))
	}
	m.inUse = m.other(m.inUse)
	return strings.Join(strings.Fields(m.inUse.machines[1].once("lockstep switch --lost --to "+m.inUse.name, "Switched: ")), " ")
}

// revive starts what has died, and lets that cluster hide the records that only it has.
func (m *mortal) revive() {
	m.Helper()
	dead := m.other(m.inUse)
	// A killed broker can register only when its session is over, which would be half of the time of a death.
	props, err := os.ReadFile(dead.kafka.PropsFile(1))
	require.NoError(m, err)
	require.NoError(m, os.WriteFile(dead.kafka.PropsFile(1), append(props, "broker.session.timeout.ms=3000\n"...), 0o600))
	m.restore(dead)
	if !dead.haproxy.Alive() {
		m.boot(dead)
	}
	m.agree(m.inUse)
	dead.machines[0].say("lockstep failback --all", "Mirroring again")
}

// clientAt returns a client at a site, where the one address leads to that site's balancer.
func (m *mortal) clientAt(p *place, opts ...kgo.Opt) *kgo.Client {
	return groupClient(m.T, m.address(), append(opts, kgo.ProducerLinger(0),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }),
		kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			return (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx,
				network, strings.Replace(address, m.host+":", p.balancer.host+":", 1))
		}))...)
}
