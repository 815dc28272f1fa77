package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
)

// initSays runs init in a folder of its own, and returns what it prints and what it writes.
func initSays(t *testing.T, args ...string) (out, file string, code int) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "lockstep.yaml")
	out, code = runCLI(t, append([]string{"init", "--offline", "--config", path}, args...)...)
	b, _ := os.ReadFile(path)
	return out, string(b), code
}

func TestInitOffersZeroLossForAStandby(t *testing.T) {
	for offers, flags := range map[bool][][]string{
		true:  {{"--standby"}},
		false: {nil, {"--standby", "--one-way"}, {"--standby", "--zero-loss", "payments.*"}},
	} {
		for _, f := range flags {
			out, _, code := initSays(t, append([]string{"--source", "a:1", "--destination", "b:1"}, f...)...)
			require.Zero(t, code, out)
			require.Equal(t, offers, strings.Contains(out, "--zero-loss"), "%v: %s", f, out)
		}
	}
}

// With each kind of input, a flag's value stands in the file, or init says what became of it.
func TestInitIgnoresNoFlag(t *testing.T) {
	write := func(name, text string) string {
		path := filepath.Join(t.TempDir(), name)
		tlstest.Write(t, path, []byte(text))
		return path
	}
	flows := write("mm2.properties", "clusters=a,b\na.bootstrap.servers=a:1\nb.bootstrap.servers=b:1\na->b.enabled=true\ntopics=theirs")
	connector := write("mm2.json",
		`{"source.cluster.bootstrap.servers": "a:1", "target.cluster.bootstrap.servers": "b:1", "topics": "theirs"}`)
	// Each has further arguments, and the text that shows its effect.
	flags := map[string][]string{
		"source":                 {"--source", "given:1", "given:1"},
		"destination":            {"--destination", "given:1", "given:1"},
		"topics":                 {"--topics", "given", "given"},
		"address":                {"--address", "given:9092", "given"},
		"admin-address":          {"--admin-address", "given:9644", "given:9644"},
		"cert-file":              {"--cert-file", "/given.pem", "/given.pem"},
		"key-file":               {"--cert-file", "/c.pem", "--key-file", "/given.key", "/given.key"},
		"standby":                {"--standby", "Disaster recovery"},
		"one-way":                {"--one-way", "read_only: true"},
		"zero-loss":              {"--zero-loss", "given", "zero_loss:"},
		"zero-loss-transactions": {"--zero-loss-transactions", "transactions: true"},
		"hosts":                  {"--hosts", "given", "health_address"},
	}
	initCommand().Flags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains([]string{"mm2", "offline", "config", "force"}, f.Name) { // the runs themselves depend on these
			require.Contains(t, flags, f.Name)
		}
	})
	for _, input := range [][]string{{"--source", "a:1", "--destination", "b:1"}, {"--mm2", flows}, {"--mm2", connector}} {
		for name, flag := range flags {
			out, file, code := initSays(t, slices.Concat(input, flag[:len(flag)-1])...)
			if input[0] == "--mm2" && (name == "source" || name == "destination") {
				require.NotZero(t, code, "%v with --%s: %s", input, name, out)
				require.Regexp(t, `no alias "given:1"|has no other flow`, out)
				continue
			}
			require.Contains(t, file, flag[len(flag)-1], "%v with --%s: %s", input, name, out)
		}
	}

	for want, args := range map[string][]string{
		"--mm2 takes one value":              {"--mm2", flows},
		`so "first:1" is ignored`:            {"--address", "first:1", "--address", "second:1"},
		"--topics replaces the topics":       {"--topics", "mine"},
		`"a,b" has a comma`:                  {"--topics", "a,b"},
		`"__strimzi_canary" selects nothing`: {"--topics", "__strimzi_canary"},
		`"target\\..+" selects nothing`:      {"--topics", `target\..+`},
		`"target.orders" selects nothing`:    {"--topics", "target.orders"},
		"is a topic of Lockstep itself":      {"--topics", "__lockstep_ledger"},
		"((source|target)\\.)*heartbeats, ":  nil,
	} {
		out, _, code := initSays(t, append([]string{"--mm2", connector}, args...)...)
		require.Zero(t, code, out)
		require.Contains(t, strings.Join(strings.Fields(out), " "), want)
	}
	out, _, _ := initSays(t, "--mm2", connector, "--source", "source", "--topics", `a{1,3}`,
		"--topics", "_.*", "--topics", "try.heartbeats", "--topics", "__debezium-heartbeat.shop")
	require.NotRegexp(t, "comma|selects|ignored", out)
	_, file, _ := initSays(t, "--source", "127.0.0.1:1", "--destination", "127.0.0.1:2")
	require.Contains(t, file, systopic.Expression())
	require.Contains(t, out, "Wrote")
}
