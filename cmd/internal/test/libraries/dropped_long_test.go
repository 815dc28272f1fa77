//go:build long

//test:part libraries

package libraries_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// A balancer drops all connections of the consume-transform-produce loops, in front of a broker and in front of Lockstep. The
// broker's are the control: there, librdkafka hangs unless it is told not to start anew from its bootstrap address.
func TestLoopsOutliveTheirConnections(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	steady := startSteady(t)
	ports, err := testkafka.ReservePorts(5)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	props := patient()
	alone := testkafka.Start(t, testkafka.Options{Name: "alone", Props: props, Listeners: []testkafka.Listener{
		{Name: "BALANCED", Listen: fmt.Sprint("127.0.0.2:", ports.First+4), Advertised: ports.Addr(4)},
	}})
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: props})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: props})
	control := newCast(t, steady, "control", ports.Addr(4))
	front := newCast(t, steady, "front", ports.Addr(0))
	for c, at := range map[*cast]*testkafka.Cluster{control: alone, front: primary} {
		c.parts = slices.DeleteFunc(c.parts, func(p part) bool { return p.Role != foreign.Transformer })
		c.parts = append(c.parts,
			c.part(foreign.Client{Name: "librdkafka", Library: "librdkafka"}, foreign.Transformer, "no-rebootstrap", "without rebootstrap"))
		c.create(ctx, at)
	}
	e2e.Start(t, usersBinary(t), e2e.Setup{Source: primary, Destination: standby, Config: func(string) string {
		return fmt.Sprintf("listeners: [{address: '127.0.0.2:%d', advertised_host: 127.0.0.1, broker_ports: %d-%d}]\n"+
			"clusters: [{name: primary, bootstrap: [%q]}, {name: standby, bootstrap: [%q]}]\nmirrors: [{name: dc1, topics: {include: ['.*']}}]\nlimits: {drain_timeout: 1s}\n",
			ports.First, ports.First+1, ports.First+3, primary.Bootstrap(), standby.Bootstrap())
	}})
	var balancer []*relay.Relay
	for i := range 5 {
		balancer = append(balancer, &relay.Relay{})
		_, err := balancer[i].Listen(t, ports.Addr(i), fmt.Sprint("127.0.0.2:", ports.First+i))
		require.NoError(t, err)
	}

	begin(ctx, control, front)
	var stories []story
	for _, away := range []time.Duration{0, 2 * time.Second} {
		st := story{title: fmt.Sprint("away for ", away), from: time.Now()}
		closeGates(ctx, control, front)
		for _, down := range []bool{true, false} {
			for _, r := range balancer {
				r.SetDown(down)
			}
			backoff.Sleep(ctx, away)
		}
		front.openGates()
		st.over = time.Now()
		front.goOn(ctx, st.over, 45*time.Second)
		control.goOn(ctx, st.over, 20*time.Second)
		st.end = time.Now()
		stories = append(stories, st)
	}
	control.end(ctx)
	front.end(ctx)
	for _, st := range stories {
		for i, p := range front.parts {
			c, f := control.fate(control.parts[i], st), front.fate(p, st)
			t.Logf("%s, %v: at the broker %v; at the front %v", st.title, p, c, f)
			assert.False(t, f.hangs || f.lost+f.doubled > 0, "%s, %v: %v", st.title, p, f)
		}
	}
}
