//go:build long

//test:part status

package e2e_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testprometheus"
)

// watchedSite is a Lockstep that a real Prometheus scrapes. It mirrors the topics "watched-…".
type watchedSite struct {
	stopSite
	prom *testprometheus.Prometheus
}

// watchSite returns when the topics are mirrored and no alert fires.
func watchSite(t *testing.T, src, dst *testkafka.Cluster, topics ...string) watchedSite {
	l := e2e.Prepare(t, &binary, e2e.Setup{
		Source: src, Destination: dst, Include: []string{"watched-.*"}, Limits: []string{"drain_timeout: 1s"},
		Mirror: []string{"groups: {include: [watched], interval: 1s}", "spool_max_bytes: 1MiB"},
	})
	s := watchedSite{
		stopSite{l, t, withTimeout(t, 3*time.Minute), src, dst},
		testprometheus.Start(t, strings.TrimPrefix(l.Admin(), "http://")),
	}
	for _, topic := range topics {
		s.create(topic, 1, 10, nil)
	}
	commitOffset(s.ctx, t, src.Bootstrap(), "watched", topics[0], 3, -1)
	s.fire("Down")
	l.Launch()
	for _, topic := range topics {
		s.mirrored(topic, 1, 10)
	}
	s.alerts("none", func(firing map[string]string) bool { return len(firing) == 0 })
	s.shows("Verdict", "1")
	return s
}

func (s watchedSite) alerts(want string, ok func(firing map[string]string) bool) {
	s.t.Helper()
	require.NoError(s.t, await.Poll{Every: 250 * time.Millisecond, Limit: 2 * time.Minute}.For(s.t.Context(), func(context.Context) error {
		if firing := s.prom.Firing(); !ok(firing) {
			return fmt.Errorf("want the alerts %s, but these fire: %v", want, firing)
		}
		return nil
	}))
}

// fire waits until each alert has fired. A name may be followed by a colon and a part of the summary.
func (s watchedSite) fire(alerts ...string) {
	s.t.Helper()
	s.alerts(strings.Join(alerts, ", "), func(firing map[string]string) bool {
		alerts = slices.DeleteFunc(alerts, func(alert string) bool {
			name, text, _ := strings.Cut(alert, ": ")
			return firing[name] != "" && strings.Contains(firing[name], text)
		})
		return len(alerts) == 0
	})
}

func (s watchedSite) shows(panel string, values ...string) {
	s.t.Helper()
	s.alerts("of a dashboard whose "+panel+" shows "+strings.Join(values, ","), func(map[string]string) bool {
		return slices.Equal(s.prom.Dashboard()[panel], values)
	})
}

func (s watchedSite) deleteRecords(c *testkafka.Cluster, topic string, below int64) {
	var at kadm.Offsets
	at.AddOffset(topic, 0, below, -1)
	resp, err := kadm.NewClient(groupClient(s.t, c.Bootstrap())).DeleteRecords(s.ctx, at)
	require.NoError(s.t, err)
	require.NoError(s.t, resp.Error())
}

func TestPrometheus(t *testing.T) {
	const paused, forgotten, bypassed, replaced = "watched-paused", "watched-forgotten", "watched-bypassed", "watched-replaced"
	const late = "Written to the source after a failover"
	testkafka.Require(t, "promtool")
	s := watchSite(t, sharedSource(t), destination(t, 1), paused, forgotten, bypassed, replaced)
	s.shows("Records not here", "0")
	s.shows("Topics that can't be mirrored", "0")

	source := s.producer()
	s.says("pause", "--topic", paused)
	s.send(source, paused, 0, "behind", 5)
	_, code := s.CLI(s.ctx, "drill", "--topic", paused)
	require.Equal(t, 1, code)
	s.send(groupClient(t, s.dst.Bootstrap()), bypassed, 0, "past the proxy", 1)
	s.send(source, bypassed, 0, "next", 1)
	s.fire("Lag: Topic watched-paused of mirror dc1", "FailoverLoss: mirror dc1",
		"DrillFailed", "DrillOverdue", "DirectWriter: "+bypassed, "NeedsAttention: drill")
	s.shows("Latest drill", "0")

	s.deleteRecords(s.src, paused, 12)
	s.says("resume", "--topic", paused)
	_, err := kadm.NewClient(source).DeleteTopic(s.ctx, replaced)
	require.NoError(t, err)
	s.create(replaced, 1, 0, nil)
	s.fire("SourceRemovedRecords: "+paused, "PartitionFailed: "+replaced, "TopicFailed: "+replaced, "FailoverNotReady")
	s.shows("Verdict", "3")
	s.shows("Partitions FAILED", "1")
	for panel, values := range s.prom.Dashboard() {
		// It has not failed over yet, no client uses the copy, and it may have had no such error.
		if panel != late && panel != "Requests refused on mirrored topics" && !strings.HasPrefix(panel, "Errors of") {
			require.NotEmpty(t, values, panel)
		}
	}

	_, metrics, err := s.Get(s.ctx, "/metrics")
	require.NoError(t, err)
	lint := exec.CommandContext(s.ctx, "promtool", "check", "metrics")
	lint.Stdin = strings.NewReader(metrics)
	out, err := lint.CombinedOutput()
	require.NoError(t, err, "%s", out)

	s.FailOver(s.ctx, e2e.Standby)
	s.send(source, forgotten, 0, "late", 3)
	s.fire("LateWrites: " + forgotten)
	until(s.ctx, t, "the diverged records on the dashboard", func() bool { return slices.Contains(s.prom.Dashboard()[late], "3") })

	s.Kill9()
	s.fire("Down", "InstanceDown")
	for _, tile := range []string{"Verdict", "Loses at most", "Partitions FAILED", "Topics that can't be mirrored"} {
		s.shows(tile) // neither 0 nor the last value
	}
}

// These troubles need clusters of their own: rights are taken away, and both clusters die.
func TestPrometheusInOutages(t *testing.T) {
	const orders, blocked = "watched-orders", "watched-blocked"
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: guarded})
	s := watchSite(t, src, testkafka.Start(t, testkafka.Options{Name: "destination", Props: guarded}), orders, blocked)
	closed := func(kind kmsg.ACLResourceType, name string) rule {
		return rule{kind, name, kmsg.ACLOperationAll, "somebody-else", true}
	}

	s.says("drill")
	s.shows("Latest drill", "1")
	require.Empty(t, s.prom.Query(`last_over_time(ALERTS{topic=~"__lockstep.*"}[1h])`), "a stand-in raises no alert")

	group := closed(kmsg.ACLResourceTypeGroup, "watched")
	addRules(s.ctx, t, src, group)
	s.fire("GroupsDenied")
	removeRules(s.ctx, t, src, group)

	txn := s.producer(kgo.TransactionalID("watched"), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(t, txn.BeginTransaction())
	s.send(txn, blocked, 0, "open", 1)
	plain, value := s.producer(), make([]byte, 900<<10)
	_, _ = rand.Read(value)
	for range 60 {
		require.NoError(t, plain.ProduceSync(s.ctx, &kgo.Record{Topic: blocked, Value: value}).FirstErr())
	}
	commitOffset(s.ctx, t, src.Bootstrap(), "watched", orders, 8, -1)
	s.fire("WindowFull: "+blocked, "GroupsHeld", "GroupsBehind")
	require.NoError(t, txn.EndTransaction(s.ctx, kgo.TryAbort))

	s.deleteRecords(s.dst, orders, 10) // from here on, the verdict's times are unknown
	s.fire("DestinationDeletedRecords: " + orders)

	addRules(s.ctx, t, src, rule{kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationAll, "ANONYMOUS", true},
		rule{kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationDescribe, "ANONYMOUS", false})
	s.Reconfigure(func(c *e2e.Setup) { c.Mirror = append(c.Mirror, "acls: {enabled: true}") })
	s.Reload()
	s.fire("AclsNotInStep")

	addRules(s.ctx, t, s.dst, group)
	until(s.ctx, t, "the rule", func() bool { return rulesOf(s.ctx, t, s.dst)[group] })
	commitOffset(s.ctx, t, src.Bootstrap(), "watched", orders, 10, -1)
	until(s.ctx, t, "the commit is heard of", func() bool { return s.Groups(s.ctx, orders)["watched"].SourceOffset == 10 })

	require.NoError(t, src.Kill(1))
	s.fire("SourceUnheard: mirror dc1", "SourceAway", "LagUnknown: "+blocked, "GroupSyncStale", "FailoverNotReady")
	s.shows("Verdict", "4")
	s.FailOver(s.ctx, e2e.Standby)
	s.fire("GroupsOwed")
	s.alerts("of a dead source to end with the failover", func(f map[string]string) bool {
		return f["SourceUnheard"]+f["SourceAway"]+f["LagUnknown"]+f["Lag"]+
			f["GroupSyncStale"]+f["FailoverLoss"]+f["GroupsBehind"]+f["GroupsHeld"] == ""
	})

	require.NoError(t, s.dst.Kill(1))
	groupClient(t, s.Bootstrap(), kgo.ConsumeTopics(orders))
	s.fire("ClusterUnreadable: standby", "FrontShut", "SharesWithoutOwner")
	require.NotEmpty(t, s.prom.Dashboard()["Errors of fetch, produce and connections"])
	s.Kill9()
}
