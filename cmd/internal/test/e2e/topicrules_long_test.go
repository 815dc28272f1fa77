//go:build long

//test:part mirror

package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/check"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const lastMonth = 30 * 24 * time.Hour

// TestTopicRules mirrors between clusters with different broker defaults. The source keeps records for ever and is
// Kafka 3.9, which allows small segments. The destination keeps them for 7 days and deletes promptly.
func TestTopicRules(t *testing.T) {
	ports, err := testkafka.ReservePorts(1)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	src := testkafka.Start(t, testkafka.Options{
		Name: "source", Version: "3.9.1",
		Listeners: []testkafka.Listener{{Name: "USERS", Protocol: "SASL_PLAINTEXT", Listen: ports.Addr(0), Advertised: ports.Addr(0)}},
		Props: map[string]string{
			"log.retention.ms": "-1", "log.cleaner.delete.retention.ms": "999999999", "log.initial.task.delay.ms": "36000000",
			"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS",
			"listener.name.users.sasl.enabled.mechanisms": "PLAIN",
			"listener.name.users.plain.sasl.jaas.config":  `org.apache.kafka.common.security.plain.PlainLoginModule required user_007="bond";`,
		},
	})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Props: map[string]string{
		"log.retention.check.interval.ms": "300", "log.initial.task.delay.ms": "100",
		"log.retention.bytes": "50000000", "log.segment.bytes": "1048576",
	}})
	for _, x := range []struct {
		name string
		run  func(*ruleCase, context.Context)
	}{
		{"inherited", (*ruleCase).inherited},
		{"excluded", (*ruleCase).excluded},
		{"segments", (*ruleCase).segments},
		{"recreated", (*ruleCase).recreated},
		{"onexclude", (*ruleCase).onExclude},
		{"check", func(c *ruleCase, ctx context.Context) { c.beforeStart(ctx, ports.Addr(0)) }},
	} {
		t.Run(x.name, func(t *testing.T) {
			side := e2e.NewSide(t, &binary, e2e.WithoutFront, "rules", dst)
			side.AddMirror(x.name, src.Bootstrap(), []string{x.name + ".*"})
			x.run(&ruleCase{Side: side, t: t, src: src.Bootstrap(), from: admin(t, src), to: admin(t, dst)}, withTimeout(t, time.Minute))
		})
	}
}

// ruleCase is one Lockstep that mirrors the topics which begin with the subtest's name.
type ruleCase struct {
	*e2e.Side
	t        *testing.T
	src      string
	from, to *kadm.Client
}

func (c *ruleCase) create(ctx context.Context, topic string, partitions int32, configs map[string]string) {
	c.t.Helper()
	require.NoError(c.t, content.CreateTopic(ctx, c.src, topic, partitions, configs))
}

func (c *ruleCase) write(ctx context.Context, topic string, partition int32, n int, age time.Duration, value string) {
	c.t.Helper()
	for range n {
		_, err := content.Produce(ctx, c.src, topic, partition, content.Batch(time.Now().Add(-age).UnixMilli(), "k", value))
		require.NoError(c.t, err)
	}
}

// config returns the value in force on the destination, or "" if the topic is not there.
func (c *ruleCase) config(ctx context.Context, topic, key string) string {
	rcs, _ := c.to.DescribeTopicConfigs(ctx, topic)
	for _, rc := range rcs {
		for _, e := range rc.Configs {
			if e.Key == key {
				return e.MaybeValue()
			}
		}
	}
	return ""
}

// shows waits until a page of the admin address contains a text, and returns the page.
func (c *ruleCase) shows(ctx context.Context, path, text string) (body string) {
	c.t.Helper()
	until(ctx, c.t, path+" with "+text, func() bool {
		_, body, _ = c.Get(ctx, path)
		return strings.Contains(body, text)
	})
	return body
}

// prints runs a verb and requires its exit code and a text in its output.
func (c *ruleCase) prints(ctx context.Context, code int, text string, args ...string) {
	c.t.Helper()
	out, got := c.CLI(ctx, args...)
	require.Contains(c.t, strings.Join(strings.Fields(out), " "), text)
	require.Equal(c.t, code, got)
}

func (c *ruleCase) findings(ctx context.Context, code int) string {
	c.t.Helper()
	return checkFindings(ctx, c.t, c.Lockstep, code)
}

// checkFindings runs check, requires its exit code, and returns a line for each finding. The short output has no room for them all.
func checkFindings(ctx context.Context, t *testing.T, l *e2e.Lockstep, code int) string {
	t.Helper()
	out, got := l.CLI(ctx, "check", "--json")
	require.Equal(t, code, got)
	var fs []check.Finding
	require.NoError(t, json.Unmarshal([]byte(out), &fs))
	var lines strings.Builder
	for _, f := range fs {
		fmt.Fprintln(&lines, f.Level, f.Detail)
	}
	return lines.String()
}

// Last month's records stay, and a group goes on at its offset after the failover.
func (c *ruleCase) inherited(ctx context.Context) {
	t := c.t
	const topic = "inherited"
	c.create(ctx, topic, 1, nil)
	c.write(ctx, topic, 0, 100, lastMonth, "v")
	var at kadm.Offsets
	at.AddOffset(topic, 0, 48, -1)
	require.NoError(t, c.from.CommitAllOffsets(ctx, "readers", at))
	c.create(ctx, "inherited-compact", 1, map[string]string{"cleanup.policy": "compact"})
	c.create(ctx, "inherited-existing", 1, nil)
	require.NoError(t, content.CreateTopic(ctx, c.Cluster.Bootstrap(), "inherited-existing", 1, map[string]string{"retention.ms": "1000"}))
	c.write(ctx, "inherited-existing", 0, 5, lastMonth, "v")
	c.Up()
	c.WaitState(ctx, topic, 1, "MIRRORING")
	c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0)

	// This topic is past its retention on both sides, and only the destination has deleted it yet. That proves that
	// the destination's retention has run, and it is no reason for a warning.
	c.create(ctx, "inherited-expired", 1, map[string]string{"retention.ms": "86400000"})
	c.write(ctx, "inherited-expired", 0, 7, lastMonth, "v")
	c.shows(ctx, "/metrics", `lockstep_mirror_retention_deleted_offsets{mirror="inherited",on_source="expired",topic="inherited-expired"} 7`+"\n")
	out, _ := c.CLI(ctx, "status", "--wide")
	require.NotContains(t, out, "! topic ")

	require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0), 100)
	require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, "inherited-existing", 0), 5)
	require.Equal(t, "-1", c.config(ctx, topic, "retention.ms"))
	require.Equal(t, "-1", c.config(ctx, topic, "retention.bytes"))
	require.Equal(t, "999999999", c.config(ctx, "inherited-compact", "delete.retention.ms"))
	c.prints(ctx, 0, "equal: 105 records", "verify")

	for _, size := range []string{"70000000", "-1"} {
		_, err := c.from.AlterBrokerConfigs(ctx, []kadm.AlterConfig{{Name: "log.retention.bytes", Value: &size}})
		require.NoError(t, err)
		until(ctx, t, "a changed broker default", func() bool { return c.config(ctx, topic, "retention.bytes") == size })
	}

	c.Verb(ctx, nil, "stop", "--topic", topic)
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Bootstrap()), kgo.ConsumerGroup("readers"),
		kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	require.NoError(t, err)
	defer cl.Close()
	got := cl.PollRecords(ctx, 1)
	require.NoError(t, got.Err())
	require.EqualValues(t, 48, got.Records()[0].Offset)
}

// configs.exclude wins, and every tool says what that costs.
func (c *ruleCase) excluded(ctx context.Context) {
	t := c.t
	const topic = "excluded"
	const warning = "retention.ms is -1 (unlimited) on the source and 604800000 on the destination, because configs.exclude leaves it out: the destination deletes records"
	const metric = `lockstep_mirror_retention_deleted_offsets{mirror="excluded",on_source="kept",topic="excluded"} `
	c.ReplaceConfig("    topics:", "    configs: {exclude: [retention.ms]}\n    topics:")
	c.create(ctx, topic, 1, nil)
	c.write(ctx, topic, 0, 110, lastMonth, "v")
	require.NoError(t, content.DeleteRecords(ctx, c.src, topic, 0, 10)) // physical offsets differ from the source's
	require.Contains(t, c.findings(ctx, 0), "warn [excluded]: "+warning)
	c.Up()
	c.shows(ctx, "/metrics", metric+"100\n")
	require.Contains(t, c.findings(ctx, 0), "warn [excluded]: "+warning)
	for _, verb := range [][]string{{"status", "--wide"}, {"describe"}} {
		c.prints(ctx, 0, warning, verb...)
		c.prints(ctx, 0, "has deleted 100 offsets that the source still keeps, in 1 partition (partition 0: 10 to 109)", verb...)
	}
	c.prints(ctx, 1, "it lacks offsets 10 to 109, which the source still keeps", "verify")

	// A corrected file brings nothing back, so the count outlives it and a restart. It falls as the source deletes.
	c.write(ctx, topic, 0, 5, 0, "v")
	c.Stop()
	c.ReplaceConfig("[retention.ms]", "[]")
	c.Up()
	require.NoError(t, content.DeleteRecords(ctx, c.src, topic, 0, 70))
	c.shows(ctx, "/metrics", metric+"40\n")
	require.NotContains(t, c.shows(ctx, "/v1/topics", "has deleted 40 offsets"), "configs.exclude")
	require.NoError(t, content.DeleteRecords(ctx, c.src, topic, 0, 110))
	until(ctx, t, "the end of the warning", func() bool {
		_, body, err := c.Get(ctx, "/v1/topics")
		return err == nil && !strings.Contains(body, "has deleted")
	})
	require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0), 5)
	c.prints(ctx, 0, "equal: 5 records", "verify")

	// A failover does not call such a topic complete.
	c.write(ctx, topic, 0, 1, 0, "v")
	c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0)
	require.NoError(t, content.DeleteRecords(ctx, c.Cluster.Bootstrap(), topic, 0, 103))
	c.shows(ctx, "/metrics", metric+"3\n")
	c.prints(ctx, 0, "Not here: old records that the destination's retention has deleted", "stop", "--topic", topic)
}

func (c *ruleCase) segments(ctx context.Context) {
	t := c.t
	const raised = "segment.bytes is 4096 on the source and is raised to 1048576"
	c.create(ctx, "segments-small", 1, map[string]string{"segment.bytes": "4096"})
	c.write(ctx, "segments-small", 0, 20, 0, strings.Repeat("x", 1000))
	for _, topic := range []string{"segments-large", "segments-lowered"} { // batches above the destination's default segment
		c.create(ctx, topic, 1, map[string]string{"max.message.bytes": "4000000"})
		c.write(ctx, topic, 0, 1, 0, strings.Repeat("x", 2<<20))
	}
	require.NoError(t, content.SetConfig(ctx, c.src, "segments-lowered", "segment.bytes", "1500000"))
	require.Contains(t, c.findings(ctx, 0), "warn [segments-small]: "+raised)
	c.Up()
	require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, "segments-small", 0), 20)
	require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, "segments-large", 0), 1)
	require.Equal(t, "1048576", c.config(ctx, "segments-small", "segment.bytes"))
	require.Contains(t, c.Log(), raised)

	require.Contains(t, c.shows(ctx, "/v1/partitions?topic=segments-lowered", "RECORD_LIST_TOO_LARGE"), "raise segment.bytes above 2097")
	require.NoError(t, content.SetConfig(ctx, c.src, "segments-lowered", "segment.bytes", "3000000"))
	require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, "segments-lowered", 0), 1)
}

// A topic is created again with more partitions and a short retention, once while Lockstep runs and once while it is down.
func (c *ruleCase) recreated(ctx context.Context) {
	t := c.t
	topics := []string{"recreated-up", "recreated-down"}
	again := func(topic string) {
		_, err := c.from.DeleteTopic(ctx, topic)
		require.NoError(t, err)
		c.create(ctx, topic, 4, map[string]string{"retention.ms": "86400000"})
		for p := range int32(4) {
			c.write(ctx, topic, p, 8, 0, "new")
		}
	}
	c.Up()
	old := map[string][]oracle.Rec{}
	for _, topic := range topics {
		c.create(ctx, topic, 2, nil)
		c.write(ctx, topic, 0, 5, lastMonth, "old")
		c.WaitState(ctx, topic, 2, "MIRRORING")
		old[topic] = c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0)
	}
	again(topics[0])
	c.shows(ctx, "/v1/topics?topic="+topics[0], "topic_recreated")
	c.WaitState(ctx, topics[0], 2, "FAILED")
	c.Stop()
	again(topics[1])
	c.Up()
	require.Contains(t, c.findings(ctx, 1), "FAIL topic recreated-up on the source is not the topic that was mirrored")
	c.CLI(ctx, "recover", "--topic", topics[0])
	for _, topic := range topics {
		c.shows(ctx, "/v1/topics?topic="+topic, "topic_recreated")
		require.Len(t, c.WaitState(ctx, topic, 2, "FAILED"), 2)
		here, err := c.to.ListTopics(ctx, topic)
		require.NoError(t, err)
		require.Len(t, here[topic].Partitions, 2)
		require.Equal(t, "-1", c.config(ctx, topic, "retention.ms"))
		for p, want := range [][]oracle.Rec{old[topic], nil} {
			got, err := oracle.Dump(ctx, c.Bootstrap(), topic, int32(p), oracle.ReadCommitted)
			require.NoError(t, err)
			require.Empty(t, oracle.Diff(want, got), topic)
		}
	}
	// The commands that the message names lead to the new topic.
	c.Verb(ctx, nil, "stop", "--topic", topics[0])
	c.Verb(ctx, nil, "start", "--topic", topics[0], "--discard-local")
	c.WaitState(ctx, topics[0], 4, "MIRRORING")
	for p := range int32(4) {
		require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, topics[0], p), 8)
	}
}

func (c *ruleCase) onExclude(ctx context.Context) {
	t := c.t
	const topic = "onexclude"
	produce := func() (int64, error) {
		return content.Produce(ctx, c.Bootstrap(), topic, 0, content.Batch(time.Now().UnixMilli(), "k", "local"))
	}
	c.create(ctx, topic, 1, nil)
	c.write(ctx, topic, 0, 3, 0, "v")
	c.Up()
	c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0)

	c.ReplaceConfig("    topics:\n", "    topics:\n      exclude: [onexclude]\n      on_exclude: hold\n")
	c.shows(ctx, "/v1/topics", "topics.on_exclude is hold")
	require.Contains(t, c.findings(ctx, 0), "warn topic onexclude is no longer selected: it stands still and stays read-only")
	_, err := produce()
	require.ErrorIs(t, err, kerr.PolicyViolation)
	c.write(ctx, topic, 0, 2, 0, "v")
	c.ReplaceConfig("[onexclude]", "[none]")
	require.Len(t, c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0), 5, "a held topic goes on when it is selected again")

	c.Stop()
	c.ReplaceConfig("[none]\n      on_exclude: hold", "[onexclude]")
	require.Contains(t, c.findings(ctx, 0), "warn topic onexclude would be failed over and opened for writes")
	c.Up()
	c.WaitState(ctx, topic, 1, "STOPPED")
	require.Regexp(t, `failed over and opened for writes.* topic=onexclude`, c.Log())
	offset, err := produce()
	require.NoError(t, err)
	require.EqualValues(t, 5, offset)
}

// check finds a topic with too many partitions, and a user without rights.
func (c *ruleCase) beforeStart(ctx context.Context, users string) {
	t := c.t
	c.create(ctx, "check", 2, nil)
	require.NoError(t, content.CreateTopic(ctx, c.Cluster.Bootstrap(), "check", 3, nil))
	require.Contains(t, c.findings(ctx, 1), "FAIL topic check has 3 partitions on the destination but 2 on the source")

	c.ReplaceConfig("check.*", "absent.*")
	require.Contains(t, c.findings(ctx, 0), "matches topics.include and is not excluded", "this user may see all topics")

	t.Setenv("LOCKSTEP_TEST_PASSWORD", "bond")
	c.ReplaceConfig(c.src+"]", users+"]\n      sasl: {mechanism: PLAIN, username: 007, password_env: LOCKSTEP_TEST_PASSWORD}")
	c.ReplaceConfig("absent.*", `.*", "check`)
	found := c.findings(ctx, 1)
	require.Contains(t, found, `FAIL the source shows this user no topic for ".*"`)
	require.Contains(t, found, `FAIL the source shows this user no topic for "check"`)
	require.NotContains(t, found, "0 topics")
	require.NotContains(t, found, "__lockstep_spool")

	// The same user on the destination's side.
	back := e2e.Prepare(t, &binary, e2e.Setup{Older: e2e.WithoutFront, Config: func(bootstrap string) string {
		return fmt.Sprintf(`listeners: [{address: %q, broker_ports: 1100-1110}]
destination: {bootstrap: [%q], sasl: {mechanism: PLAIN, username: 007, password_env: LOCKSTEP_TEST_PASSWORD}}
mirrors: [{name: back, source: {bootstrap: [%q]}, topics: {include: [check]}}]
`, bootstrap, users, c.Cluster.Bootstrap())
	}})
	found, code := back.CLI(ctx, "check", "--json")
	require.Equal(t, 1, code)
	require.Contains(t, found, "needs Describe on each of them")
	require.Contains(t, found, "lacks CREATE, DESCRIBE on topics with the prefix __lockstep_spool")
}
