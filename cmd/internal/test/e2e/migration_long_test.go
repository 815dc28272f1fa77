//go:build long

//test:part switch

package e2e_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// migration moves clients with an older file for one direction, as docs/how-to/two-parts.md describes.
type migration struct {
	*guide
	old, new *e2e.Side
	export   string
}

func TestMigrationInOneDirection(t *testing.T) {
	m := newMigration(t)
	m.addMirror()
	m.moveClients()
	m.passGates()
	m.findWriter()
	m.switchAndTakeBack()
	m.collectLateRecords()
	m.goBackAfterWrites()
	m.switchOldClusterOff()
	m.takeLockstepOut()
}

func newMigration(t *testing.T) *migration {
	m := &migration{guide: &guide{t: t}, export: filepath.Join(t.TempDir(), "diverged.jsonl")}
	side := func(name string) *e2e.Side {
		return e2e.NewSide(t, &binary, e2e.BareSource, name, testkafka.Start(t, testkafka.Options{Name: name, Props: map[string]string{
			"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS",
			"broker.session.timeout.ms":        "30000",
			"group.initial.rebalance.delay.ms": "0", // the check of a switch warns of any other value, and the test counts its warnings
		}}))
	}
	m.old, m.new = side("old"), side("new")
	m.ctx = withTimeout(t, 3*time.Minute)
	return m
}

// try runs a command with this test's addresses.
func (m *migration) try(command string) (out string, code int) {
	m.t.Helper()
	args := strings.Fields(strings.NewReplacer("diverged.jsonl", m.export, "old.example:9192", m.old.Bootstrap()).Replace(command))
	switch args[0] {
	case "serve":
		m.new.Up()
		return "", 0
	case "switch":
		args = append(args, "--max-pause", "60s") // for a loaded machine
	}
	return m.new.CLI(m.ctx, args...)
}

func (m *migration) run(command, want string) {
	m.t.Helper()
	out, code := m.try(command)
	require.Zero(m.t, code, m.new.LogTail(30))
	require.Contains(m.t, out, want)
}

// await repeats a command until its output matches.
func (m *migration) await(command, pattern string) {
	m.t.Helper()
	await.Poll{Every: 500 * time.Millisecond, Limit: 90 * time.Second}.Until(m.ctx, m.t, command+" says "+pattern, func() bool {
		out, _ := m.try(command)
		return regexp.MustCompile(pattern).MatchString(out)
	})
}

func (m *migration) switchOver() {
	m.t.Helper()
	m.await("switch --mirror dc1 --check", `^Ready to switch: yes`)
	m.run("switch --mirror dc1", "Switched: the clients of dc1 are on the destination.")
}

func (m *migration) addMirror() {
	for _, topic := range []string{"orders", "audit"} {
		require.NoError(m.t, content.CreateTopic(m.ctx, m.old.Cluster.Bootstrap(), topic, 1, nil))
	}
	m.new.AddFront("dc1")
	m.new.AddMirror("dc1", m.old.Cluster.Bootstrap(), []string{".*"}, "acls: {enabled: true}",
		"same_offsets: {enabled: true}", "# way back")
	m.run("check", "Ready to serve")
	m.run("serve", "")
}

func (m *migration) moveClients() {
	m.connect(m.new.Front())
	m.order()
	m.order()
	m.new.WaitState(m.ctx, "audit", 1, "MIRRORING")
	m.new.WaitGroup(m.ctx, "orders", "shop", "synced", 2)
	m.run("verify --mirror dc1", "Both sides are equal: 2 records of 2 partitions")
}

// passGates has the check find a missing user and a right that is held back, and follows its advice.
func (m *migration) passGates() {
	addUser := func(s *e2e.Side) {
		done, err := admin(m.t, s.Cluster).AlterUserSCRAMs(m.ctx, nil, []kadm.UpsertSCRAM{
			{User: "shop", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "p"},
		})
		require.NoError(m.t, err)
		require.NoError(m.t, done.Error())
	}
	addUser(m.old)
	_, err := admin(m.t, m.old.Cluster).CreateACLs(m.ctx,
		kadm.NewACLs().Topics("orders").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:shop").Operations(kadm.OpWrite))
	require.NoError(m.t, err)
	m.await("switch --mirror dc1 --check", `(?s)^Ready to switch: no.*✗ rights: .*acls.writes_at_once.*✗ users: .*"shop"`)
	out, code := m.try("switch --mirror dc1")
	require.Equal(m.t, 1, code)
	require.Contains(m.t, out, "Nothing was changed.")

	addUser(m.new)
	m.new.ReplaceConfig("acls: {enabled: true}", "acls: {enabled: true, writes_at_once: true}")
	m.new.Reload()
	// The clients are super users, so no ACL proves their rights.
	m.await("switch --mirror dc1 --check",
		`^Ready to switch: yes.*not known whether the clients have their rights.*\n! rights: .*\n! way back: .*\n--wide`)
}

// findWriter has a forgotten producer write to the old cluster, which the switch's check finds.
func (m *migration) findWriter() {
	direct := groupClient(m.t, m.old.Cluster.Bootstrap(), kgo.ProducerLinger(0))
	write := func() { assert.NoError(m.t, direct.ProduceSync(m.ctx, &kgo.Record{Topic: "audit"}).FirstErr()) }
	write()
	stop := keepDoing(m.t, time.Millisecond, write)
	out, code := m.try("switch --mirror dc1")
	stop()
	require.Equal(m.t, 1, code)
	require.Regexp(m.t, `(?s)^Refused: somebody writes to topic audit past the front.*Nothing was changed`, out)
	m.order()
	require.Equal(m.t, m.next, end(m.ctx, m.t, m.old.Cluster.Bootstrap(), "orders"))
}

// keepDoing repeats f until stop is called or the test ends.
func keepDoing(t *testing.T, pause time.Duration, f func()) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(pause) {
			f()
		}
	})
	stop = func() { cancel(); wg.Wait() }
	t.Cleanup(stop)
	return stop
}

func (m *migration) switchAndTakeBack() {
	m.switchOver()
	commitOffset(m.ctx, m.t, m.new.Front(), "report", "orders", 2, 1000)
	m.run("switch --mirror dc1 --back", "are on the source.")
	at, leaderEpoch := committedOffset(m.ctx, m.t, m.old.Cluster.Bootstrap(), "report", "orders")
	require.Equal(m.t, []int64{2, -1}, []int64{at, int64(leaderEpoch)}, "carried back without the new cluster's epoch")
	m.order()
	m.switchOver()
	m.order()
	require.Equal(m.t, m.next-1, end(m.ctx, m.t, m.old.Cluster.Bootstrap(), "orders"))
}

func (m *migration) collectLateRecords() {
	put(m.ctx, m.t, m.old.Cluster.Bootstrap(), "orders", m.next-1, "forgotten")
	until(m.ctx, m.t, "a count of diverged records", func() bool {
		_, metrics, _ := m.new.Get(m.ctx, "/metrics")
		return regexp.MustCompile(`(?m)^lockstep_mirror_late_records\{.*\} 1$`).MatchString(metrics)
	})
	m.run("late list", "The source has 1 ")
	m.run("late export --all --output diverged.jsonl", "")
	saved, err := os.ReadFile(m.export)
	require.NoError(m.t, err)
	require.Equal(m.t, 1, strings.Count(string(saved), `"orders"`))
	m.run("late append --all", "Appended 1 record.")
	m.run("late append --all", "Appended 0 records.")
	m.receive("forgotten")
	m.next++
	until(m.ctx, m.t, "the marker of the append", func() bool { return end(m.ctx, m.t, m.new.Front(), "orders") == m.next })
	m.order()
}

func (m *migration) goBackAfterWrites() {
	m.await("switch --mirror dc1 --check --back", "Ready to switch: no, because .*orders.* was written here")
	peer, code := m.try("peer --mirror dc1 --address old.example:9192")
	require.Zero(m.t, code)
	m.old.WriteConfig()
	m.old.EditFile(func(string) string { return peer })
	m.old.Launch()
	m.new.ReplaceConfig(m.old.Cluster.Bootstrap(), m.old.Bootstrap())
	m.new.ReplaceConfig("# way back", m.old.SourceAdmin())
	m.new.Reload()
	m.await("switch --mirror dc1 --check --back", "Ready to switch: yes")
	m.run("switch --mirror dc1 --back", "are on the source.")
	m.order()
	m.switchOver()
	m.order()
	require.Len(m.t, m.old.RequireSame(m.ctx, m.old.Bootstrap(), m.new.Bootstrap(), "orders", 0), int(m.next)-1, "all but the marker")
}

func (m *migration) switchOldClusterOff() {
	m.old.Stop()
	m.old.Cluster.Close()
	m.order()
	m.run("delete --mirror dc1", "dc1")
	m.order()
	m.new.Stop()
	m.new.EditFile(func(text string) string {
		return regexp.MustCompile(`(?m)^ +(cutover|switch): .*\n|^mirrors:\n( .*\n)+`).ReplaceAllString(text, "")
	})
	m.new.Launch()
	m.order()
}

// takeLockstepOut has the two clients go on at the brokers. TestMigrationEndsWithoutLockstep does so with real applications.
func (m *migration) takeLockstepOut() {
	m.run("detach --all", "Detached: 2 topics")
	m.order()
	m.await("detach --check", `^Detached: 2 topics`)
	m.await("status", `^Detached: Lockstep still has`)
	m.producer.Close()
	m.consumer.Close()
	m.connect(m.new.Cluster.Bootstrap())
	m.await("status", `^Detached: no client for`)
	m.new.Stop()
	m.order()
}
