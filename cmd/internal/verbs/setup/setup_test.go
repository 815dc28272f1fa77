package setup

import (
	"crypto/tls"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/check"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func cluster(t testing.TB, id string, opts ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	return fakekafka.Start(t, append(opts, kfake.NumBrokers(1), kfake.ClusterID(id))...)
}

func options(t testing.TB, source, destination string) Options {
	return Options{
		Source: []string{source}, Destination: []string{destination},
		Address: "127.0.0.1:19092", Admin: config.Default().Admin.Address, Path: filepath.Join(t.TempDir(), "lockstep.yaml"),
	}
}

func run(t testing.TB, o Options) (*Result, *config.Config) {
	t.Helper()
	r, err := Run(t.Context(), o)
	require.NoError(t, err)
	c, err := config.Load(o.Path)
	require.NoError(t, err)
	return r, c
}

// tree returns the files in the configuration's folder with their contents.
func tree(t testing.TB, o Options) map[string]string {
	t.Helper()
	out, dir := map[string]string{}, os.DirFS(filepath.Dir(o.Path))
	require.NoError(t, fs.WalkDir(dir, ".", func(name string, _ fs.DirEntry, err error) error {
		b, _ := fs.ReadFile(dir, name)
		out[name] = string(b)
		return err
	}))
	return out
}

func TestPortsFitTheBrokers(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S"), cluster(t, "D")
		_, _, err := src.AddNode(1003, 0)
		require.NoError(t, err)
		o := options(t, src.ListenAddrs()[0], dst.ListenAddrs()[0])
		o.Address, o.OneWay = "kafka.example:9092", true
		r, c := run(t, o)
		require.Equal(t, []config.Listener{
			{
				Address:        "0.0.0.0:9092",
				AdvertisedHost: "kafka.example",
				BrokerPorts:    config.PortRange{First: 9100, Last: 10149},
				FrontMirror:    "dc1",
			},
		}, c.Listeners)
		require.True(t, c.Mirrors[0].SameOffsets.Enabled)
		require.Empty(t, r.Secrets)
		require.Len(t, r.Notes, 1, "only the hint at --hosts")
		require.Len(t, tree(t, o), 2)

		_, _, err = dst.AddNode(60_000, 0)
		require.NoError(t, err)
		_, err = Run(t.Context(), options(t, o.Source[0], o.Destination[0]))
		require.ErrorContains(t, err, "the ids up to 60000 don't fit")
	})
}

// Both purposes get one file for both directions, unless the source is too old to follow.
func TestOneFileNamesBothClusters(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		o := options(t, cluster(t, "S").ListenAddrs()[0], cluster(t, "D").ListenAddrs()[0])
		o.Force = true
		for standby, names := range map[bool][2]string{false: {"old", "new"}, true: {"primary", "standby"}} {
			o.Standby = standby
			r, c := run(t, o)
			require.Equal(t, []config.Cluster{
				{Name: names[0], Bootstrap: o.Source},
				{Name: names[1], Bootstrap: o.Destination},
			}, c.Clusters)
			require.Len(t, c.Listeners, 1)
			require.Equal(t, "cluster "+names[0], r.Clusters[0].Called)
			require.NotContains(t, tree(t, o)["lockstep.yaml"], "instance:", "every instance can have this file")
		}

		o.Standby = true
		o.Source = cluster(t, "S", kfake.MaxVersions(kversion.V2_7_0())).ListenAddrs()
		r, c := run(t, o)
		require.False(t, c.TwoWay())
		require.Equal(t, [2]string{"primary", "standby"}, c.ClusterNames())
		require.Contains(t, r.Notes[0], "older than Kafka 2.8")
		o.Hosts = []string{"primary=a", "standby=b"}
		_, err := Run(t.Context(), o)
		require.ErrorContains(t, err, "add --one-way")
	})
}

func TestBothUsersGetTheRightsOfBothDirections(t *testing.T) {
	o := options(t, "a:1", "b:1")
	o.Offline, o.Force = true, true
	r, _ := run(t, o)
	for _, c := range r.Clusters {
		require.Regexp(t, `(?s)--operation AlterConfigs.*--group '\*'.*--transactional-id`, strings.Join(c.Commands, "\n"), c.Called)
	}
	o.OneWay = true
	r, _ = run(t, o)
	require.NotContains(t, strings.Join(r.Clusters[0].Commands, "\n"), "Alter")
}

// secured returns the file of a client whose cluster has a certificate for another name than its address.
func secured(t testing.TB, id, more string) string {
	ca, dir := tlstest.NewCA(t), t.TempDir()
	c := cluster(t, id, kfake.TLS(&tls.Config{
		Certificates: []tls.Certificate{ca.Certificate(t, id, "*.kafka.example")},
	}), kfake.SeedTopics(1, id),
		kfake.EnableSASL(), kfake.EnableACLs(), kfake.Superuser("SCRAM-SHA-256", "admin", "c4nary"),
		kfake.User("SCRAM-SHA-256", "nobody", "c4nary"))
	tlstest.Write(t, filepath.Join(dir, "ca.pem"), ca.PEM)
	path := filepath.Join(dir, "client.properties")
	tlstest.Write(t, path, fmt.Appendf(nil, `bootstrap.servers=%s
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-256
sasl.jaas.config=M required username="admin" password="c4nary";
ssl.truststore.location=ca.pem
ssl.endpoint.identification.algorithm=
%s`, c.ListenAddrs()[0], more))
	return path
}

func TestSecuredClusters(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		o := options(t, secured(t, "S", ""), secured(t, "D", ""))
		o.Admin = "0.0.0.0:9644"
		r, c := run(t, o)
		require.Empty(t, append(r.Clusters[0].Commands, r.Clusters[1].Commands...))
		require.True(t, c.Mirrors[0].ACLs.Enabled)
		for _, f := range check.Run(t.Context(), c) {
			require.NotEqual(t, check.Fail, f.Level, f)
		}
		_, err := c.Listeners[0].TLS.Server("")
		require.NoError(t, err)
		before := tree(t, o)
		require.NotContains(t, before["lockstep.yaml"]+fmt.Sprint(r), "c4nary")
		require.Equal(t, "c4nary\n", before["lockstep-secrets/source-password"])
		for path, want := range map[string]fs.FileMode{
			r.Secrets:                       0o700,
			c.Destination.SASL.PasswordFile: 0o600,
			c.Listeners[0].TLS.KeyFile:      0o600,
			c.Admin.TokenFile:               0o600,
		} {
			info, err := os.Stat(path)
			require.NoError(t, err)
			require.Equal(t, want, info.Mode().Perm(), path)
		}

		// No file is replaced unasked, or by a run that fails.
		_, err = Run(t.Context(), o)
		require.ErrorContains(t, err, "lockstep.yaml exists")
		beside := o
		beside.Path = strings.TrimSuffix(o.Path, "yaml") + "yml"
		_, err = Run(t.Context(), beside)
		require.ErrorContains(t, err, "source-password exists")
		beside.Force = true
		beside.Source = []string{secured(t, "S", "ssl.endpoint.identification.algorithm=https")}
		_, err = Run(t.Context(), beside)
		require.ErrorContains(t, err, "certificate")
		beside.Source = o.Destination
		_, err = Run(t.Context(), beside)
		require.ErrorContains(t, err, "must be different clusters")
		beside.Source = []string{secured(t, "D", "")} // at another address, so only the brokers can tell it
		_, err = Run(t.Context(), beside)
		require.ErrorContains(t, err, "the same cluster")
		require.Equal(t, before, tree(t, o))

		// Another run keeps the certificate and the token.
		o.Force = true
		run(t, o)
		require.Equal(t, before, tree(t, o))

		// The source's user lacks rights.
		o.Standby = true
		o.Source = []string{secured(t, "S", `sasl.jaas.config=M required username="nobody" password="c4nary";`)}
		r, c = run(t, o)
		require.False(t, c.Mirrors[0].SameOffsets.Enabled)
		require.Regexp(t, `(?s)User:nobody --topic '\*' .*--cluster .*__lockstep_drill_`, strings.Join(r.Clusters[0].Commands, "\n"))
		require.Empty(t, r.Clusters[1].Commands)
	})
}

// A name or an expression is refused, or it is in the file as it was given.
func FuzzTextStaysText(f *testing.F) {
	for _, seed := range []string{
		"007", "null", "~", "a: b # c", `orders\.[a-z]{1,3}`, "it's \"x\"", "- a", "ä&*!", "a\nadmin: {}", "1e3", "yes", "\xe0",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		o := options(t, "a:1", "b:1")
		o.Topics = []string{text}
		p, err := newDraft(o)
		require.NoError(t, err)
		p.src.Login.SASL = config.SASL{Mechanism: "PLAIN", Username: text, PasswordEnv: "P"}
		if got, file, err := p.render(); err == nil {
			require.Equal(t, []config.Mirror{p.mirror}, got.Mirrors, file)
		}
	})
}

func TestLoginsThatDifferLeadToTheirPage(t *testing.T) {
	as := func(user string) string {
		path := filepath.Join(t.TempDir(), "kcat.conf")
		require.NoError(t, os.WriteFile(path,
			[]byte("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.password=secret\nsasl.username="+user), 0o600))
		return path
	}
	notes := func(oneWay bool, destination ...string) string {
		o := options(t, "a:1", "b:1")
		o.Offline, o.OneWay, o.Source, o.Destination = true, oneWay, append(o.Source, as("lockstep")), append(o.Destination, destination...)
		r, _ := run(t, o)
		return strings.Join(r.Notes, "\n")
	}
	const page = "docs/how-to/logins.md"
	require.Contains(t, notes(false), page)
	require.Contains(t, notes(false, as("KEY1")), page)
	require.NotContains(t, notes(false, as("lockstep")), page)
	require.Contains(t, notes(true), "must accept those of cluster old")
}
