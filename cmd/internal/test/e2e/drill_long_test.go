//go:build long

//test:part status

package e2e_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// drillSite mirrors the topics "drilled-…" and the group "drilled", and never looks for new topics by itself.
type drillSite struct {
	stopSite
	view *ledger.View
}

func newDrillSite(ctx context.Context, t *testing.T, src, dst *testkafka.Cluster) *drillSite {
	return &drillSite{stopSite: stopSite{t: t, ctx: ctx, src: src, dst: dst}}
}

func (s *drillSite) up(name string) *e2e.Lockstep {
	l := e2e.Start(s.t, &binary, e2e.Setup{
		Source: s.src, Destination: s.dst, Instance: name, Include: []string{"drilled-.*"}, Refresh: "1h",
		Mirror: []string{"groups: {include: [drilled]}"}, Limits: []string{"drain_timeout: 1s"},
	})
	if s.view == nil {
		s.Lockstep = l
		s.view = ledger.NewView(ledger.ViewOptions{
			Client: []kgo.Opt{kgo.SeedBrokers(s.dst.Seeds()...)},
			Logger: slog.New(slog.DiscardHandler),
		})
		var wg sync.WaitGroup
		wg.Go(func() { _ = s.view.Run(s.ctx) })
		s.t.Cleanup(wg.Wait)
	}
	return l
}

// begin starts a drill, and returns when it has passed a step. rest waits for the drill's end.
func (s *drillSite) begin(step string, args ...string) (p *os.Process, rest func() (out string, code int)) {
	s.t.Helper()
	cmd := s.VerbCmd(s.ctx, append([]string{"drill"}, args...)...)
	pipe, err := cmd.StdoutPipe()
	require.NoError(s.t, err)
	cmd.Stderr = cmd.Stdout
	require.NoError(s.t, cmd.Start())
	r, out := bufio.NewReader(pipe), ""
	for !strings.Contains(out, "ok     "+step) {
		line, err := r.ReadString('\n')
		out += line
		require.NoError(s.t, err, out)
	}
	return cmd.Process, func() (string, int) {
		more, _ := io.ReadAll(r)
		_ = cmd.Wait()
		s.t.Log("\n" + out + string(more))
		return out + string(more), cmd.ProcessState.ExitCode()
	}
}

// leftovers names the topics, groups and ledger entries of drills that some clusters still have.
func (s *drillSite) leftovers(clusters ...*testkafka.Cluster) (names []string) {
	for _, c := range clusters {
		adm := kadm.NewClient(groupClient(s.t, c.Bootstrap()))
		topics, err := adm.ListTopics(s.ctx)
		require.NoError(s.t, err)
		groups, _ := adm.ListGroups(s.ctx)
		names = slices.Concat(names, topics.Names(), groups.Groups())
		adm.Close()
	}
	s.view.Each(func(p *ledger.Partition) { names = append(names, p.Topic) })
	for _, d := range ledger.DrillNote.All(s.view) {
		for _, n := range s.view.StandInNotes(d.ID) {
			names = append(names, n.ID)
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return !ledger.IsDrillTopic(name) })
}

func (s *drillSite) undone(result string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 2*time.Minute)
	defer cancel()
	var left []string
	var last *ledger.DrillResult
	defer func() { s.t.Logf("left: %v, result: %+v", left, last) }()
	until(ctx, s.t, "the drill's removal", func() bool {
		left, last = s.leftovers(s.src, s.dst), s.view.LastDrill("dc1")
		return len(left) == 0 && last != nil && strings.Contains(last.Text, result)
	})
}

// Two instances drill a busy topic, a compacted one, and one with an open transaction. Their clients notice nothing, and
// not one of their ledger records is written, however the drill ends.
func TestDrill(t *testing.T) {
	const busy, table, open = "drilled-busy", "drilled-table", "drilled-open"
	ctx := withTimeout(t, 3*time.Minute)
	s := newDrillSite(ctx, t, sharedSource(t), destination(t, 1))
	s.create(busy, 1, 20, nil)
	s.create(table, 4, 30, map[string]string{"cleanup.policy": "compact", "message.timestamp.type": "LogAppendTime"})
	s.create(open, 1, 5, nil)
	txn := s.producer(kgo.TransactionalID("drilled"), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(t, txn.BeginTransaction())
	s.send(txn, open, 0, "undecided", 7)
	commitOffset(ctx, t, s.src.Bootstrap(), "drilled", table, 11, -1)
	e2e.Fleet{s.up("one"), s.up("two")}.WaitSpread(ctx, table, 4)
	until(ctx, t, "the group's offset", func() bool {
		at, _ := committedOffset(ctx, t, s.dst.Bootstrap(), "drilled", table)
		return at == 11
	})

	t.Log("a drill on a topic of its own")
	_, last := s.says("drill")
	require.Contains(t, last, "The drill passed for a topic of its own")
	s.undone("The drill passed for a topic of its own")

	records := func() (all []ledger.PartitionState) {
		for _, p := range s.view.All() {
			all = append(all, *p.Record)
		}
		return all
	}
	before := records()
	require.Len(t, before, 6)
	clients, stopClients := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stopClients()
	var read atomic.Int64
	writer, intruder := groupClient(t, s.Front()), groupClient(t, s.CopyAddr())
	reader := groupClient(t, s.CopyAddr(), kgo.ConsumeTopics(busy))
	wg.Go(func() {
		for i := 0; clients.Err() == nil; i++ {
			assert.NoError(t, writer.ProduceSync(ctx, &kgo.Record{Topic: busy, Value: fmt.Append(nil, i)}).FirstErr())
			assert.ErrorContains(t, intruder.ProduceSync(ctx, &kgo.Record{Topic: busy}).FirstErr(), "POLICY_VIOLATION")
			time.Sleep(20 * time.Millisecond)
		}
	})
	poll := func(ctx context.Context) {
		got := reader.PollFetches(ctx)
		assert.True(t, got.Err() == nil || ctx.Err() != nil, got.Err())
		for r := range got.RecordsAll() {
			assert.Equal(t, read.Add(1)-1, r.Offset)
		}
	}
	wg.Go(func() {
		for clients.Err() == nil {
			poll(clients)
		}
	})

	t.Log("what named topics would lose")
	var res ledger.DrillResult
	s.Verb(ctx, &res, "drill", "--topic", table, "--topic", open, "--compare", "10")
	require.EqualValues(t, 7, res.LostRecords)
	said := map[string]string{}
	for _, step := range res.Steps {
		said[step.Name] = step.Text
	}
	require.Len(t, said, 11)
	require.Equal(t, "losing the source now would cost at most 7 records (7 in or after open transactions); 1 group would read nothing again", said["measure"])
	require.Equal(t, "both sides agree on the newest 45 records", said["compare"])
	require.Contains(t, said["fail back"], "hid the 5 records written here")
	s.undone("passed for 2 topics")
	require.NoError(t, txn.EndTransaction(ctx, kgo.TryAbort))

	t.Log("a drill that is killed while its stand-ins are STOPPED")
	p, rest := s.begin("failover", "--all", "--undo-after", "10s")
	require.NoError(t, p.Kill())
	rest()
	require.NotEmpty(t, s.leftovers(s.src))
	s.undone("was killed")

	stopClients()
	wg.Wait()
	n := end(ctx, t, s.src.Bootstrap(), busy)
	for read.Load() < n && ctx.Err() == nil {
		poll(ctx)
	}
	s.equal(busy, 0, int(n))
	s.equal(table, 3, 30)
	require.Equal(t, before, records(), "states, epochs and generations of the real topics")
	at, _ := committedOffset(ctx, t, s.dst.Bootstrap(), "drilled", table)
	require.EqualValues(t, 11, at)
	require.False(t, s.view.ClientsMovedWithin(time.Hour), "the proxy would treat real clients as if they had moved")

	t.Log("a named topic that is not mirrored fails the drill")
	s.says("pause", "--topic", busy)
	out, code := s.CLI(ctx, "drill", "--topic", busy)
	require.Equal(t, 1, code)
	require.Contains(t, out, "drilled-busy-0 is PAUSED")
	s.undone(`failed at the step "check"`)
}

func TestDrillInTrouble(t *testing.T) {
	const topic = "drilled-orders"
	ctx := withTimeout(t, 4*time.Minute)
	s := newDrillSite(ctx, t, testkafka.Start(t, testkafka.Options{Name: "source", Props: guarded}), destination(t, 1))
	s.create(topic, 2, 20, nil)
	s.up("one")
	s.mirrored(topic, 2, 20)
	grant := func(ops ...kadm.ACLOperation) {
		acls := kadm.NewACLs().Allow("User:ANONYMOUS").AllowHosts("*").Topics(ledger.DrillPrefix).Groups(ledger.DrillPrefix).
			ResourcePatternType(kadm.ACLPatternPrefixed).Operations(ops...)
		adm := kadm.NewClient(aclClientOf(t, s.src))
		n := len(rulesOf(ctx, t, s.src))
		_, err := adm.CreateACLs(ctx, acls)
		require.NoError(t, err)
		until(ctx, t, "the rights", func() bool { return len(rulesOf(ctx, t, s.src)) == n+2*len(ops) })
	}

	t.Log("a drill creates nothing that it may not delete")
	grant(kadm.OpCreate, kadm.OpRead, kadm.OpWrite, kadm.OpDescribeConfigs)
	out, code := s.CLI(ctx, "drill", "--topic", topic, "--timeout", "30s", "--json")
	require.Equal(t, 1, code)
	require.Contains(t, out, "both sides agree on the newest 40 records")
	require.Contains(t, out, "on the source, Lockstep's user lacks DELETE on")
	require.Empty(t, s.leftovers(s.src, s.dst))
	grant(kadm.OpAll)

	t.Log("an interrupted drill cleans up before it ends")
	p, rest := s.begin("create")
	require.NoError(t, p.Signal(os.Interrupt))
	out, code = rest()
	require.Equal(t, 1, code)
	require.Contains(t, out, "ok     clean up")
	s.undone("interrupt")

	t.Log("a drill that wakes up after it was given up")
	p, rest = s.begin("mirror", "--undo-after", "5s")
	require.NoError(t, p.Signal(syscall.SIGSTOP))
	s.undone("was killed")
	require.NoError(t, p.Signal(syscall.SIGCONT))
	_, code = rest()
	require.Equal(t, 1, code)
	s.undone("The drill failed")

	t.Log("a disaster during a drill takes the source, the drill and the instance")
	p, rest = s.begin("mirror", "--all", "--undo-after", "10s")
	require.NoError(t, p.Kill())
	rest()
	require.NoError(t, s.src.Kill(1))
	s.RestartUnready()
	s.FailOver(ctx, e2e.Standby)
	stop := s.report("--all", "--cluster", e2e.Standby)
	require.Len(t, stop.Partitions, 2, "a real stop leaves the stand-ins out")
	until(ctx, t, "a clean destination and a warning", func() bool {
		_, status, _ := s.Get(ctx, "/v1/status?cluster="+e2e.Standby)
		return strings.Contains(status, "a drill has left topics behind") && len(s.leftovers(s.dst)) == 0
	})
	require.NoError(t, s.src.StartBroker(ctx, 1))
	s.undone("was killed")
	put(ctx, t, s.Bootstrap(), topic, 20, "the real failover stands")
}
