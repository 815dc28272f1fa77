//go:build long

//test:part detach

package leaving

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// apps runs a Streams application with a store, and a Connect worker with a source and a sink:
//
//	in.txt → Connect → app-lines          app-in → Streams → app-out          app-in → Connect → out.txt
type apps struct {
	*migration
	dir, classPath, rest string
}

// Streams and Connect work through Lockstep, and then go on at the brokers. Their own topics were mirrored, so each had
// Lockstep's record in it and other offsets.
func TestStreamsAndConnectGoOn(t *testing.T) {
	ctx, s := newSite(t, "app-.*")
	a := newApps(ctx, s)
	s.create(ctx, "app-in")
	topics := []string{"app-in"}
	for topic, policy := range map[string]string{
		"app-out": "delete", "app-lines": "delete", "app-count-seen-changelog": "compact",
		"app-configs": "compact", "app-offsets": "compact", "app-status": "compact",
	} {
		require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, map[string]string{"cleanup.policy": policy}))
		topics = append(topics, topic)
	}
	s.migrate(ctx, topics...)
	s.write(ctx, s.proxy, "app-in", 1010, 1015)
	a.work(ctx, s.proxy, 1015, func() {
		a.connector(ctx, "source", `"connector.class": "FileStreamSource", "topic": "app-lines"`, "in.txt")
		a.connector(ctx, "sink", `"connector.class": "FileStreamSink", "topics": "app-in"`, "out.txt")
	})
	s.write(ctx, s.proxy, "app-in", 1015, 1020)
	s.until(ctx, "the session of Streams has ended", func() bool {
		groups, err := s.adm.ListGroups(ctx)
		return err == nil && groups["app-count"].State == "Empty"
	})
	require.Empty(t, s.waitingGroups(ctx, "--regex", "app-.*", "--rewrite"), "the metadata of Kafka Streams holds no offsets")
	s.l.Stop()
	s.write(ctx, s.broker, "app-in", 1020, 1025)
	a.work(ctx, s.broker, 1025, func() {})
}

func newApps(ctx context.Context, s *migration) *apps {
	ports, err := testkafka.ReservePorts(1)
	require.NoError(s, err)
	s.Cleanup(ports.Release)
	a := &apps{migration: s, dir: s.TempDir(), rest: "http://" + ports.Addr(0)}
	libs, err := testkafka.Libs(ctx, testkafka.DefaultVersion)
	require.NoError(s, err)
	a.classPath, err = clients.WithJars(ctx, libs, "kafka-streams", "connect-file")
	require.NoError(s, err)
	return a
}

// work runs both programs until all three outputs have the numbers from 1000 up to end, and ends them in order.
func (a *apps) work(ctx context.Context, at string, end int, started func()) {
	var lines strings.Builder
	for i := 1000; i < end; i++ {
		fmt.Fprintln(&lines, i)
	}
	worker := fmt.Sprintf("bootstrap.servers=%s\nlisteners=%s\n", at, a.rest) + `group.id=app-connect
config.storage.topic=app-configs
offset.storage.topic=app-offsets
status.storage.topic=app-status
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
plugin.discovery=service_load
offset.flush.interval.ms=500
task.shutdown.graceful.timeout.ms=60000
`
	require.NoError(a, os.WriteFile(filepath.Join(a.dir, "in.txt"), []byte(lines.String()), 0o600))
	require.NoError(a, os.WriteFile(filepath.Join(a.dir, "worker"), []byte(worker), 0o600))
	running := []*testkafka.Process{
		a.java("testdata/Count.java", at, a.TempDir()),
		a.java("org.apache.kafka.connect.cli.ConnectDistributed", filepath.Join(a.dir, "worker")),
	}
	started()
	outputs := func() (sunk string, counted, sourced []oracle.Rec) {
		file, _ := os.ReadFile(filepath.Join(a.dir, "out.txt"))
		return string(file), a.dump(ctx, at, "app-out"), a.dump(ctx, at, "app-lines")
	}
	a.until(ctx, "the outputs are complete", func() bool {
		require.True(a, running[0].Alive() && running[1].Alive(), "a program has ended")
		time.Sleep(time.Second)
		sunk, counted, sourced := outputs()
		return min(strings.Count(sunk, "\n"), len(counted), len(sourced)) >= end-1000
	})
	for _, p := range running {
		require.NoError(a, p.Stop(3*time.Minute))
	}
	sunk, counted, sourced := outputs()
	require.Equal(a, lines.String(), sunk)
	requireNumbers(a, counted, 1000, end)
	requireNumbers(a, sourced, 1000, end)
}

func (a *apps) java(args ...string) *testkafka.Process {
	log := filepath.Join(a.TempDir(), "log")
	p, err := testkafka.StartProcess(exec.Command("java", append([]string{
		"-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", a.classPath,
	}, args...)...), log)
	require.NoError(a, err)
	a.Cleanup(func() {
		_ = p.Kill()
		said, _ := os.ReadFile(log)
		if a.Failed() {
			a.Logf("%s:\n%s", args[0], said[max(0, len(said)-4000):])
		}
	})
	return p
}

func (a *apps) connector(ctx context.Context, name, settings, file string) {
	body := fmt.Sprintf(`{%s, "file": %q}`, settings, filepath.Join(a.dir, file))
	a.until(ctx, "Connect has the connector "+name, func() bool {
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, a.rest+"/connectors/"+name+"/config", strings.NewReader(body))
		require.NoError(a, err)
		req.Header.Set("Content-Type", "application/json")
		resp, err := http.DefaultClient.Do(req)
		return err == nil && resp.Body.Close() == nil && resp.StatusCode < 300
	})
}
