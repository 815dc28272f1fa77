package config

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestZeroLossIsRefusedWhereItCannotHold(t *testing.T) {
	const (
		listeners = `listeners: [{address: "127.0.0.1:19092", broker_ports: 19100-19149}]` + "\n"
		pair      = listeners +
			"clusters: [{name: a, bootstrap: [\"a:1\"]}, {name: b, bootstrap: [\"b:1\"]}]\nmirrors: [{name: m, topics: {include: [t]}, %s}]"
		oneWay = listeners +
			"destination: {bootstrap: [\"b:1\"]}\nmirrors: [{name: m, source: {bootstrap: [\"a:1\"]}, topics: {include: [t]}, %s}]"
	)
	for _, c := range [][3]string{
		{oneWay, "zero_loss: {topics: [t]}", "needs the key clusters"},
		{pair, "zero_loss: {topics: [t]}, acks: leader", "zero_loss needs all"},
		{pair, `zero_loss: {topics: ["("]}`, "zero_loss.topics[0]"},
		{pair, "zero_loss: {without_standby: go_on}", "nothing would be protected"},
		{pair, "zero_loss: {topics: [t], without_standby: wait}", "go_on"},
		{pair, "zero_loss: {topics: [t], transactions: true}", "can't choose topics beside transactions"},
		{oneWay, "zero_loss: {transactions: true}", "needs the key clusters"},
		{pair, "zero_loss: {transactions: true}, groups: {enabled: false}", "a transaction's offsets belong to it"},
	} {
		_, err := Parse(fmt.Appendf(nil, c[0], c[1]))
		require.ErrorContains(t, err, c[2], c[1])
	}

	without := parse(t, fmt.Sprintf(pair, "acks: all"))
	with := parse(t, fmt.Sprintf(pair, "zero_loss: {topics: [t]}"))
	require.Equal(t, WithoutStandbyHold, with.Mirrors[0].ZeroLoss.WithoutStandby)
	require.NotContains(t, without.Mirrors[0].Fingerprint(), "zero_loss", "an earlier release would seem to differ")
	require.Contains(t, with.Mirrors[0].Fingerprint(), "zero_loss")
	all := parse(t, fmt.Sprintf(pair, `zero_loss: {topics: [".*"]}`))
	exact := parse(t, fmt.Sprintf(pair, "zero_loss: {transactions: true}"))
	require.NotEqual(t, all.Mirrors[0].Fingerprint(), exact.Mirrors[0].Fingerprint())
	require.Equal(t, all.Mirrors[0].ZeroLoss.ProtectedTopics(), exact.Mirrors[0].ZeroLoss.ProtectedTopics())
	for _, key := range Changes(with, exact) {
		require.True(t, Reloadable(key) && RestartsMirrors(key), key)
	}
	for _, key := range Changes(without, with) {
		require.True(t, Reloadable(key) && RestartsMirrors(key), key)
	}
}
