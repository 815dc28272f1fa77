//go:build long

//test:part switch

package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// estateSite is a Lockstep between two clusters whose clients log in with SASL. Each of its mirrors has a front.
type estateSite struct {
	*e2e.Lockstep
	t                   *testing.T
	dir                 string
	old, new            *testkafka.Cluster
	source, destination string
	ports               *testkafka.Ports
}

func newEstateSite(ctx context.Context, t *testing.T, topics ...string) *estateSite {
	ports, err := testkafka.ReservePorts(14)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	s := &estateSite{t: t, dir: t.TempDir(), ports: ports, source: ports.Addr(0), destination: ports.Addr(1)}
	tlstest.Write(t, filepath.Join(s.dir, "password"), []byte(clientPassword))
	cluster := func(name, address string) *testkafka.Cluster {
		return testkafka.Start(t, testkafka.Options{
			Name: name, Listeners: []testkafka.Listener{{Name: "LOGIN", Protocol: "SASL_PLAINTEXT", Listen: address, Advertised: address}},
			Props: map[string]string{
				"listener.name.login.sasl.enabled.mechanisms": "PLAIN",
				"listener.name.login.plain.sasl.jaas.config": `org.apache.kafka.common.security.plain.PlainLoginModule ` +
					`required user_app="` + clientPassword + `";`,
			},
		})
	}
	s.old, s.new = cluster("old", s.source), cluster("new", s.destination)
	s.Lockstep = e2e.Prepare(t, &binary, e2e.Setup{Source: s.old, Destination: s.new})
	for _, topic := range topics {
		_, err := adminOf(t, s.old).CreateTopic(ctx, 2, 1, nil, topic)
		require.NoError(t, err)
	}
	return s
}

// front returns the address of the nth mirror's front. The last four ports show the destination.
func (s *estateSite) front(n int) string { return s.ports.Addr(2 + 4*n) }

func (s *estateSite) plain() string { return s.front(2) }

func (s *estateSite) login() string {
	return fmt.Sprintf("sasl: {mechanism: PLAIN, username: app, password_file: %q}", filepath.Join(s.dir, "password"))
}

func (s *estateSite) listener(n int, more string) string {
	first := s.ports.First + 3 + 4*n
	return fmt.Sprintf("  - {address: %q, broker_ports: %d-%d%s}\n", s.front(n), first, first+2, more)
}

// configureSites lets the instance serve both clusters, with one mirror.
func (s *estateSite) configureSites(keys string) {
	text := fmt.Sprintf("listeners:\n%sclusters: [{name: old, bootstrap: [%q], %s}, {name: new, bootstrap: [%q], %[3]s}]\n",
		s.listener(0, ""), s.source, s.login(), s.destination) +
		"mirrors: [{name: dc1, metadata_refresh: 3s, " + keys + "}]\nlimits: {drain_timeout: 1s}\n"
	s.Reconfigure(func(o *e2e.Setup) { o.Config = func(string) string { return text } })
}

func (s *estateSite) configure(mirrors ...estate.Mirror) {
	login := s.login()
	listeners := s.listener(2, "")
	entries := ""
	for n, m := range mirrors {
		listeners += s.listener(n, ", switch: "+m.Name)
		entries += fmt.Sprintf("  - {name: %s, source: {bootstrap: [%q], %s}, metadata_refresh: 3s, %s}\n", m.Name, s.source, login, m.Keys)
	}
	text := fmt.Sprintf("listeners:\n%sdestination: {bootstrap: [%q], %s}\nmirrors:\n%slimits: {drain_timeout: 1s}\n",
		listeners, s.destination, login, entries)
	s.Reconfigure(func(o *e2e.Setup) { o.Older, o.Config = e2e.BareSource, func(string) string { return text } })
}

func (s *estateSite) way(address string) []kgo.Opt {
	return []kgo.Opt{kgo.SeedBrokers(address), kgo.SASL(plain.Auth{User: "app", Pass: clientPassword}.AsMechanism())}
}

// comesTo repeats a command line until it succeeds.
func (s *estateSite) comesTo(ctx context.Context, line string) (out string) {
	s.t.Helper()
	require.NoError(s.t, await.Poll{Every: time.Second, Limit: time.Minute}.For(ctx, func(ctx context.Context) error {
		var code int
		out, code = s.CLI(ctx, strings.Fields(line)...)
		if code != 0 {
			return fmt.Errorf("lockstep %s: %s", line, out)
		}
		return nil
	}))
	return out
}

// A writer uses the front of another mirror than its topic's. Each of its records is refused, or is on the destination.
func TestW30AForgottenWriterOnKafka(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	s := newEstateSite(ctx, t, "a", "b")
	s.configure(estate.Mirror{Name: "a", Keys: "topics: {include: [a]}"}, estate.Mirror{Name: "b", Keys: "topics: {include: [b]}"})
	s.Launch()
	c := &estate.Workload{Pace: 5 * time.Millisecond, Options: func(string) []kgo.Opt { return s.way(s.front(1)) }}
	c.Start(ctx, estate.App{ID: "forgotten", Writes: []string{"a"}, WrongCluster: true})
	defer c.End()
	grows := func(what string, count func() int) {
		was := count()
		await.Poll{Every: 10 * time.Millisecond, Limit: time.Minute}.Until(ctx, t, what, func() bool { return count() > was })
	}
	for range rounds(10) {
		grows("the source takes its records", func() int { return c.Acknowledged("a") })
		s.WaitState(ctx, "a", 2, "MIRRORING")
		require.Contains(t, s.comesTo(ctx, "switch --mirror a --force --max-pause 60s"), "Nothing is missing")
		grows("the front refuses them", func() int { return c.Refused("forgotten") })
		require.Contains(t, s.comesTo(ctx, "late list --mirror a"), "no diverged records")
		s.comesTo(ctx, "switch --mirror a --back --force --max-pause 60s")
	}
	require.NoError(t, c.Audit(ctx, s.way(s.plain())...))
	t.Logf("%d records were acknowledged, and %d refused", c.Acknowledged("a"), c.Refused("forgotten"))
}

// Of two share consumers in Java, one moves ahead of its topic, and the other is forgotten.
func TestW30ShareConsumersAndWavesOnKafka(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	s := newEstateSite(ctx, t, jobsTopic)
	text := fmt.Sprintf("listeners:\n%sclusters: [{name: old, bootstrap: [%q]}, {name: new, bootstrap: [%q]}]\nmirrors: [{name: dc1, topics: {include: [jobs]}, ",
		s.listener(0, ""), s.old.Bootstrap(), s.new.Bootstrap()) +
		"groups: {interval: 1h}, waves: [{name: queue, clients: {ids: ['.*-moves-.*']}}, {name: writers, clients: {ids: [kgo]}, topics: [jobs]}]}]\nlimits: {drain_timeout: 1s}\n"
	s.Reconfigure(func(o *e2e.Setup) { o.Config = func(string) string { return text } })
	s.Launch()
	q := &queue{
		t:       t,
		ctx:     ctx,
		address: s.front(0),
		groups:  map[string]func() deliveries{},
		written: map[job]bool{},
		settled: map[string]deliveries{},
	}
	backlog := q.write(0, "first", "second")
	logs := map[string]string{}
	for _, group := range []string{"moves", "stays"} {
		setShare(ctx, t, s.old, group, jobsTopic, 0)
		logs[group] = q.startJava(group)
	}
	q.done(backlog)
	gets := func(value string) {
		j := q.write(0, value)[0]
		await.Poll{
			Every: 100 * time.Millisecond,
			Limit: time.Minute,
		}.Until(ctx, t, "the member gets "+value, func() bool { return len(q.groups["moves"]()[j]) > 0 })
	}

	s.comesTo(ctx, "switch --to new --max-pause 60s --mirror queue")
	gets("copied")
	out, _ := s.CLI(ctx, "switch", "--to", "new", "--check", "--mirror", "writers")
	require.Regexp(t, `client "\S*-stays-\S*" at \S+ of mirror dc1 reads topic jobs of wave writers`, out)
	s.comesTo(ctx, "switch --to new --max-pause 60s --mirror writers --force")
	gets("written")
	await.Poll{Every: 100 * time.Millisecond, Limit: time.Minute}.Until(ctx, t, "the forgotten member fails", func() bool {
		printed, _ := os.ReadFile(logs["stays"]) // it is read again
		return strings.Contains(string(printed), "TopicAuthorizationException")
	})
	for _, j := range backlog {
		require.Len(t, q.groups["moves"]()[j], 1, "its start has moved with it")
	}
}
