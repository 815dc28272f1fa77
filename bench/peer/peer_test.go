package peer

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func TestMM2Properties(t *testing.T) {
	o := MM2Options{Topic: "a", N: 7}
	require.Equal(t, "s7.a", o.Remote())
	plain := mm2Properties("h:1", "h:2", o)
	require.Contains(t, plain, "s7->d7.topics = a\n")
	require.NotContains(t, plain, "tasks.max", "defaults stay")
	o.Tuned, o.LZ4 = true, true
	tuned := mm2Properties("h:1", "h:2", o)
	require.True(t, strings.HasPrefix(tuned, plain))
	require.Contains(t, tuned, "d7.producer.compression.type = lz4\n")
}

func TestHAProxyConfig(t *testing.T) {
	text := haproxyConfig(lab.Relayed{Outer: "127.0.0.1:1", Inner: "127.0.0.1:2"})
	require.Contains(t, text, "bind 127.0.0.1:1\n")
	require.Contains(t, text, "server one 127.0.0.1:2\n")
}

// A scenario gets the file of the guides unless it asks for the older form.
func TestLockstepFile(t *testing.T) {
	load := func(o LockstepOptions) *config.Config {
		ls := &Lockstep{
			Addr:    "127.0.0.1:100",
			Admin:   "127.0.0.1:101",
			ports:   &testkafka.Ports{First: 100},
			lab:     &lab.Lab{Acks: "all"},
			options: o,
		}
		c, err := config.Parse([]byte(ls.file(`bootstrap: ["127.0.0.1:1"]`, `bootstrap: ["127.0.0.1:2"]`)))
		require.NoError(t, err)
		require.Equal(t, []string{"127.0.0.1:2"}, c.Destination.Bootstrap)
		return c
	}
	topics := []string{"a"}
	c := load(LockstepOptions{Topics: topics})
	require.True(t, c.TwoWay())
	require.Equal(t, c.Clusters[1].Name, c.Instance.Site, "it makes the copy")
	require.NotEqual(t, c.Instance.ID, load(LockstepOptions{Topics: topics, Machine: 1}).Instance.ID)
	c = load(LockstepOptions{Topics: topics, Near: true, Closes: true})
	require.Equal(t, c.Clusters[0].Name, c.Instance.Site)
	require.True(t, c.Listeners[0].CloseAtSwitch)

	require.Empty(t, load(LockstepOptions{}).Mirrors)
	for _, front := range []bool{false, true} {
		c = load(LockstepOptions{Topics: topics, OneWay: true, Front: front})
		require.False(t, c.TwoWay())
		require.Equal(t, front, c.FrontOf(&c.Listeners[0]) != nil)
	}
}

func TestShares(t *testing.T) {
	require.Equal(t, 25, shares("# HELP lockstep_ledger_partitions_owned x\nlockstep_ledger_partitions_owned 25\n"))
	require.Zero(t, shares(""))
}
