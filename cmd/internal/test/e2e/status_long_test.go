//go:build long

//test:part status

package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testbrowser"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// judges waits until an instance's verdict, followed by a line "title: cause" for each trouble, matches a pattern.
func (s *groupSite) judges(l *e2e.Lockstep, pattern string) (v verdict.Result) {
	s.t.Helper()
	re, text := regexp.MustCompile(pattern), ""
	require.NoError(s.t, await.Poll{Every: 200 * time.Millisecond, Limit: 150 * time.Second}.For(s.ctx, func(ctx context.Context) error {
		_, body, err := l.Get(ctx, "/v1/verdict")
		require.NoError(s.t, err, "waiting for %s, after:\n%s", pattern, text)
		v = verdict.Result{}
		require.NoError(s.t, json.Unmarshal([]byte(body), &v))
		text = v.Text
		for _, t := range v.Troubles {
			text += "\n" + t.Title + ": " + t.Cause
		}
		return await.Unless(re.MatchString(text), "waiting for %s, after:\n%s", pattern, text)
	}))
	return v
}

// checks waits until status --check gives an exit code and an output that matches a pattern.
func (s *groupSite) checks(l *e2e.Lockstep, code int, pattern string) {
	s.t.Helper()
	until(s.ctx, s.t, pattern, func() bool {
		s.judges(l, pattern)
		out, got := l.CLI(s.ctx, "status", "--check")
		return got == code && regexp.MustCompile(pattern).MatchString(out)
	})
}

func before(v *verdict.Result, seconds float64) time.Time {
	return v.At.Add(-time.Duration(seconds * float64(time.Second)))
}

// Each of two instances tells the loss of both, and the bounds hold against what really happened.
func TestVerdictOfTwoInstances(t *testing.T) {
	const topic, group, parts = "look", "look-g", 12
	s := newGroupSite(t, "")
	s.topic(topic, parts, 100)
	s.commit(group, topic, parts, 40)
	fleet := e2e.StartFleet(t, &binary, s.mirror(topic, "1m"), 2)
	fleet.WaitSpread(s.ctx, topic, parts)
	// vouched waits until the verdict says that all records and commits up to now are here.
	vouched := func(l *e2e.Lockstep) time.Time {
		now := time.Now()
		until(s.ctx, t, "a bound after now", func() bool {
			v := s.judges(l, `^Ready to fail over: loses at most [\d.]+ s \(0 records\) of 1 topic; groups go back at most [\d.]+ s$`)
			return before(&v, v.GroupsBackSeconds).After(now)
		})
		return now
	}
	for i, l := range fleet {
		s.commit(group, topic, parts, int64(50+i))
		vouched(l)
		require.True(t, s.stands(group, parts, int64(50+i)), "the verdict has vouched for a commit that is not here")
		s.checks(l, 0, "^Ready to fail over")
		s.shows(l, "/metrics", `lockstep_failover_ready{mirror="dc1"} 1`)
	}
	a, b := fleet[0], fleet[1]
	s.shows(a, "/v1/tables", `"name":"look-g","state":"synced","partitions":12,"again":0,"lag":588`)

	whole := vouched(a)
	a.Verb(s.ctx, nil, "pause", "--all")
	_, code := a.CLI(s.ctx, "status", "--check")
	require.NotZero(t, code, "the verdict follows a command at once")
	s.write(topic, parts, 5)
	acked := time.Now()
	for _, l := range fleet {
		const paused = `^Not ready to fail over: 12 partitions PAUSED; a failover would lose at least 60 records.* and at most the last [\d.]+ s of writes\n`
		v := s.judges(l, paused)
		require.WithinRange(t, before(&v, v.LossSeconds), whole.Add(-time.Second), acked)
		require.Contains(t, v.Text, verdict.Duration(v.LossSeconds))
		s.checks(l, 4, paused)
		s.shows(l, "/metrics", "lockstep_failover_loss_records{mirror=\"dc1\"} 60\n")
	}
	_, code = a.CLI(s.ctx, "status")
	require.Zero(t, code, "scripts that don't ask for the verdict keep their exit code")
	a.Verb(s.ctx, nil, "resume", "--all")
	whole = vouched(a)

	// The source dies together with an instance. The survivor, and then its next process, still know the loss.
	require.NoError(t, s.setup.Source.Kill(1))
	died := time.Now()
	b.Kill9()
	s.checks(a, 5, "^Cluster primary unreachable")
	t.Logf("MEASURED: status advised a failover %v after the source died", time.Since(died).Round(100*time.Millisecond))
	const gone = `^Cluster primary unreachable for .*: a failover loses .* the topic was at most [\d.]+ s behind; group offsets were at most [\d.]+ s behind\n`
	s.shows(a, monitor.PathOverview, fmt.Sprintf("Instance %s took over from %s", a.ID(), b.ID()))
	s.judges(a, gone)
	a.RestartUnready()
	v := s.judges(a, gone)
	require.WithinRange(t, before(&v, v.LossSeconds), whole.Add(-time.Second), died)
	require.Equal(t, "lockstep switch --to standby --lost", v.Command.String())
	s.shows(a, "/metrics", `lockstep_failover_loss_records{mirror="dc1"} NaN`)
	s.shows(a, monitor.PathOverview, "Paused by ")

	a.FailOver(s.ctx, e2e.Standby)
	s.checks(a, 4, "^Failed over to standby: nothing is copied until primary is back")
}

// troubledSite has two instances. The operator looks at the first.
type troubledSite struct {
	*groupSite
	fleet e2e.Fleet
	page  *testbrowser.Browser
}

// named waits until a trouble and its cause are on the first screen of a phone, a laptop and a terminal of 80 by 24.
func (s *troubledSite) named(title, cause string) {
	s.t.Helper()
	began, l := time.Now(), s.fleet[0]
	s.judges(l, title+".*: .*"+cause)
	s.t.Logf("MEASURED: %q was named after %v", title, time.Since(began).Round(100*time.Millisecond))
	pattern := "(?i)" + title + ".*\n.*" + cause
	for _, window := range []func(){s.page.Phone, s.page.Desktop} {
		window()
		s.page.ShowsFirst(".trouble h3, .cause", pattern)
	}
	until(s.ctx, s.t, title+" on the terminal", func() bool {
		s.judges(l, title)
		out, _ := l.CLI(s.ctx, "status", "--check")
		screen, rows := "", 0
		for line := range strings.Lines(out) {
			rows += len(line)/80 + 1
			if rows < 24 {
				screen += line
			}
		}
		return regexp.MustCompile(pattern).MatchString(screen)
	})
}

func (s *troubledSite) well() {
	s.t.Helper()
	s.judges(s.fleet[0], `^Ready to fail over.*\(0 records\).*$`)
}

// backlog writes large batches, of which a fetch gets only a few.
func (s *troubledSite) backlog(batches int) {
	cl := groupClient(s.t, s.setup.Source.Bootstrap(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	for range batches {
		require.NoError(s.t, cl.ProduceSync(s.ctx, &kgo.Record{Topic: "t-one", Value: make([]byte, 200_000)}).FirstErr())
	}
}

func (s *troubledSite) quota(cluster *kadm.Client, key string, remove bool) {
	res, err := cluster.AlterClientQuotas(s.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: new(clientid.Main)}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: key, Value: 100_000, Remove: remove}},
	}})
	require.NoError(s.t, err)
	require.NoError(s.t, res[0].Err)
}

// addDisk gives the destination's broker, which must be down, an empty log directory. The next topic goes there.
func (s *troubledSite) addDisk(dir string) {
	dst := s.setup.Destination
	meta, err := os.ReadFile(filepath.Join(dst.LogDir(1), "meta.properties"))
	require.NoError(s.t, err)
	require.NoError(s.t, os.WriteFile(filepath.Join(dir, "meta.properties"), regexp.MustCompile(`directory.id=.*`).ReplaceAll(meta, nil), 0o644))
	props, err := os.ReadFile(dst.PropsFile(1))
	require.NoError(s.t, err)
	require.NoError(s.t, os.WriteFile(dst.PropsFile(1), fmt.Appendf(props, "\nlog.dirs=%s,%s\n", dst.LogDir(1), dir), 0o644))
}

func newTroubledSite(t *testing.T) *troubledSite {
	s := &troubledSite{groupSite: newGroupSite(t, ""), page: testbrowser.Start(t)}
	s.topic("t-many", 12, 10)
	s.topic("t-one", 1, 10)
	s.topic("t-doomed", 1, 10)
	s.commit("t-group", "t-many", 12, 5)
	setup := s.mirror("t-", "2s")
	setup.Mirror = append(setup.Mirror, "fetch_max_bytes: 256KiB", "fetch_partition_max_bytes: 256KiB")
	s.fleet = e2e.StartFleet(t, &binary, setup, 2)
	s.fleet.WaitSpread(s.ctx, "t-many", 12)
	s.well()
	if s.fleet[0].OwnedPartitions(s.ctx, "t-one") > 0 { // most troubles then happen on the instance that is not asked
		s.fleet[0], s.fleet[1] = s.fleet[1], s.fleet[0]
	}
	s.page.Open(s.fleet[0].Admin())
	return s
}

func TestTroublesThatAreMended(t *testing.T) {
	disk, s := t.TempDir(), newTroubledSite(t)
	l := s.fleet[0]
	src := s.setup.Source
	dst := s.setup.Destination

	grant := s.acl(reserved().Topics("t-one"))
	s.named("1 (partition FAILED|topic can't be mirrored)", "TOPIC_AUTHORIZATION_FAILED")
	grant()
	s.well()

	grant = s.acl(reserved().Groups("t-group"))
	s.named("group offsets not in step", `may not describe groups "t-group"`)
	grant()
	s.well()

	l.Verb(s.ctx, nil, "pause", "--topic", "t-one")
	s.named("1 partition PAUSED", "the pause by .+@")
	l.Verb(s.ctx, nil, "resume", "--topic", "t-one")
	s.well()

	id, at, abort, err := content.HangTransaction(s.ctx, src.Bootstrap(), "t-many", 4, "hanging")
	require.NoError(t, err)
	s.named("1 partition held by a hanging transaction", fmt.Sprintf("producer %d .* offset %d,", id, at))
	s.page.Shows(".trouble code", fmt.Sprintf("abort --topic t-many --partition 4 --start-offset %d", at))
	require.NoError(t, abort(s.ctx))
	s.well()

	s.relay.OnRequest(func(key int16, _ []byte) bool {
		if key == int16(kmsg.Fetch) {
			time.Sleep(time.Second)
		}
		return true
	})
	s.backlog(100)
	s.named("1 partition behind", "the link to cluster primary")
	s.relay.OnRequest(nil)
	s.well()

	s.quota(s.there, "consumer_byte_rate", false)
	s.backlog(100)
	s.named("partitions? behind", "cluster primary throttles Lockstep")
	s.quota(s.there, "consumer_byte_rate", true)
	s.well()

	s.fleet[1].Kill9()
	s.named("1 instance gone", "it was killed")
	s.fleet[1].Launch()
	s.well()

	require.NoError(t, dst.Kill(1))
	s.named("cluster standby unreachable", "brokers of cluster standby are down")
	s.addDisk(disk)
	require.NoError(t, dst.StartBroker(s.ctx, 1))
	s.topic("t-disk", 1, 10)
	s.judges(l, "^Ready to fail over.* of 4 topics")
	s.shows(l, monitor.PathOverview, "Cluster standby elected a new leader")

	// The broker's next checkpoint on that disk fails with "No space left on device".
	require.DirExists(t, filepath.Join(disk, "t-disk-0"))
	full := filepath.Join(disk, "replication-offset-checkpoint.tmp")
	until(s.ctx, t, "a full disk", func() bool { return os.Symlink("/dev/full", full) == nil })
	until(s.ctx, t, "the broker's error", func() bool { return strings.Contains(dst.Logs(1), "No space left on device") })
	s.write("t-disk", 1, 10)
	s.named("1 partition can't be written to cluster standby", "(?i:disk)")
	require.NoError(t, dst.Kill(1))
	require.NoError(t, os.Remove(full))
	require.NoError(t, dst.StartBroker(s.ctx, 1))
	s.well()
}

func TestTroublesThatEndInAFailover(t *testing.T) {
	s := newTroubledSite(t)
	l, src := s.fleet[0], s.setup.Source

	_, err := s.there.DeleteTopic(s.ctx, "t-doomed")
	require.NoError(t, err)
	s.named("1 topic deleted on cluster primary", "its copy is read-only, and stays until you decide")
	l.Verb(s.ctx, nil, "stop", "--topic", "t-doomed")
	s.well()

	// A frozen source refuses nothing, so it takes longest to notice.
	require.NoError(t, src.Pause(1))
	s.named("cluster primary unreachable for", "(no answer|time|deadline)")
	s.page.Click("#verdict [data-action=lost]")
	s.page.Click("[data-confirm]")
	s.page.Shows("dialog", "Done: the clients are on standby")
	s.page.Click("[data-close]")
	s.page.Shows("#verdict h1", "^Failed over to standby")

	require.NoError(t, src.Continue(1))
	s.write("t-one", 1, 7)
	s.named("1 partition with diverged records", "wrote them afterwards")
	s.checks(l, 4, "^Failed over to standby.* primary is back with records that standby lacks")
}
