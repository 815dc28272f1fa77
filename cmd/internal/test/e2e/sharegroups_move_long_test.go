//go:build long

//test:part groups

package e2e_test

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

//go:embed testdata/Sharer.java
var sharerSource []byte

const jobsTopic = "jobs"

// job is a record where its producer was told that it is.
type job struct {
	partition int32
	offset    int64
	value     string
}

// deliveries has the delivery counts with which a group has got each record.
type deliveries map[job][]int32

// queue is a topic with share groups that read it through one address, each with one member that is never restarted.
type queue struct {
	t       *testing.T
	ctx     context.Context
	address string
	groups  map[string]func() deliveries
	written map[job]bool
	settled map[string]deliveries // what each group had when it was last done with everything
}

func (q *queue) startJava(group string) (log string) {
	dir := q.t.TempDir()
	command, err := clients.JavaProgram(q.ctx, dir, "Sharer", sharerSource)
	require.NoError(q.t, err)
	log = filepath.Join(dir, "log")
	p, err := testkafka.StartProcess(exec.Command(command[0], append(command[1:], q.address, group, jobsTopic)...), log)
	require.NoError(q.t, err)
	q.t.Cleanup(func() { _ = p.Kill() })
	q.groups[group] = func() deliveries {
		text, err := os.ReadFile(log)
		require.NoError(q.t, err)
		require.True(q.t, p.Alive(), "Java's consumer has ended:\n%s", text)
		got := deliveries{}
		for line := range strings.Lines(string(text)) {
			var j job
			var count int32
			if _, err := fmt.Sscanf(line, "got %d %d %d %s\n", &j.partition, &j.offset, &count, &j.value); err == nil && strings.HasSuffix(line, "\n") {
				got[j] = append(got[j], count)
			}
		}
		return got
	}
	return log
}

// startFranz starts a member that does what Sharer.java does.
func (q *queue) startFranz(group string) {
	cl := groupClient(q.t, q.address, kgo.ShareGroup(group), kgo.ConsumeTopics(jobsTopic), kgo.FetchMaxWait(500*time.Millisecond))
	ctx, cancel := context.WithCancel(q.ctx)
	var running sync.WaitGroup
	var mu sync.Mutex
	got := deliveries{}
	q.t.Cleanup(func() { cancel(); running.Wait() })
	running.Go(func() {
		for ctx.Err() == nil {
			for r := range cl.PollFetches(ctx).RecordsAll() {
				j := job{r.Partition, r.Offset, string(r.Value)}
				mu.Lock()
				got[j] = append(got[j], r.DeliveryCount())
				mu.Unlock()
				switch {
				case strings.HasSuffix(j.value, "release") && r.DeliveryCount() == 1:
					r.Ack(kgo.AckRelease)
				case strings.HasSuffix(j.value, "reject"):
					r.Ack(kgo.AckReject)
				case strings.HasSuffix(j.value, "renew"):
					r.Ack(kgo.AckRenew)
					_ = cl.FlushAcks(ctx) // it fails only at the test's end
					fallthrough
				default:
					r.Ack(kgo.AckAccept)
				}
			}
		}
	})
	q.groups[group] = func() deliveries {
		mu.Lock()
		defer mu.Unlock()
		now := deliveries{}
		for j, counts := range got {
			now[j] = slices.Clone(counts)
		}
		return now
	}
}

// write commits a transaction, whose marker is a hole in the other cluster's log.
func (q *queue) write(partition int32, values ...string) (jobs []job) {
	q.t.Helper()
	cl := groupClient(q.t, q.address, kgo.TransactionalID("jobs-"+values[0]), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	require.NoError(q.t, cl.BeginTransaction())
	for _, v := range values {
		r, err := cl.ProduceSync(q.ctx, &kgo.Record{Topic: jobsTopic, Partition: partition, Value: []byte(v)}).First()
		require.NoError(q.t, err)
		j := job{partition, r.Offset, v}
		jobs, q.written[j] = append(jobs, j), true
	}
	require.NoError(q.t, cl.EndTransaction(q.ctx, kgo.TryCommit))
	return jobs
}

func (q *queue) start(group string, partition int32) (kadm.ShareOffset, error) {
	cl := groupClient(q.t, q.address)
	defer cl.Close()
	described, err := kadm.NewClient(cl).DescribeShareGroupOffsets(q.ctx, group)
	at, ok := described[group].Offsets.Lookup(jobsTopic, partition)
	if !ok || err != nil || at.Err != nil {
		return at, errors.Join(fmt.Errorf("group %s has no start in partition %d: %+v", group, partition, described[group]), err)
	}
	return at, nil
}

// work writes a record for each kind of acknowledgement, and waits until all groups are done with them.
func (q *queue) work(step string, partition int32) {
	q.t.Helper()
	q.done(q.write(partition, step+"-accept", step+"-release", step+"-reject", step+"-renew"))
}

// done waits until each group has got some records and has no lag. No group may have got a record that
// nobody wrote, or one again that it had been done with.
func (q *queue) done(jobs []job) {
	q.t.Helper()
	last := jobs[len(jobs)-1]
	for group, read := range q.groups {
		require.NoError(q.t, await.Poll{Every: 300 * time.Millisecond, Limit: 50 * time.Second}.For(q.ctx, func(context.Context) error {
			got := read()
			for _, j := range jobs {
				// Each record must have been delivered, and one that is released must have been delivered a second time.
				if len(got[j]) == 0 || (strings.HasSuffix(j.value, "release") && slices.Max(got[j]) < 2) {
					return fmt.Errorf("group %s has got %v with the counts %v", group, j, got[j])
				}
			}
			at, err := q.start(group, last.partition)
			if err == nil && (at.Lag != 0 || at.StartOffset > last.offset+2) {
				err = fmt.Errorf("group %s is at %+v after %v", group, at, last)
			}
			return err
		}))
		got := read()
		for j, counts := range got {
			require.True(q.t, q.written[j], "group %s has got %v", group, j)
			if before, ok := q.settled[group][j]; ok {
				require.Equal(q.t, before, counts, "group %s has got %v again", group, j)
			}
		}
		q.settled[group] = got
	}
}

// M12: share consumers of Java and franz-go go through a switch, the way back, a lost source, a truncation and a detach.
func TestShareConsumersMove(t *testing.T) {
	ctx := withTimeout(t, 2*time.Minute)
	a, b := twoSites(ctx, t, jobsTopic)
	require.NoError(t, content.CreateTopic(ctx, a.Cluster.Bootstrap(), jobsTopic, 2, kept()))
	b.WaitState(ctx, jobsTopic, 2, "MIRRORING")
	q := &queue{
		t:       t,
		ctx:     ctx,
		address: b.Front(),
		groups:  map[string]func() deliveries{},
		written: map[job]bool{},
		settled: map[string]deliveries{},
	}
	backlog := q.write(0, "first", "second", "third")
	for _, group := range []string{"java", "franz"} {
		setShare(ctx, t, a.Cluster, group, jobsTopic, 0) // partition 1 has no start, and gets no record before the switch
	}
	q.startJava("java")
	q.startFranz("franz")
	q.done(backlog)

	// A record that was written past the proxy lies hidden between the mirrored ones.
	b.RequireSame(ctx, b.Bootstrap(), a.Bootstrap(), jobsTopic, 0)
	_, err := content.Produce(ctx, b.Cluster.Bootstrap(), jobsTopic, 0,
		content.BatchOf(0, time.Now().UnixMilli(), 0, "k=hidden", "k=hidden", "k=hidden"))
	require.NoError(t, err)
	q.work("source", 0)
	setShare(ctx, t, a.Cluster, "late", jobsTopic, 1)

	b.Switch(ctx, "--wide")
	q.work("idle", 1)
	q.work("destination", 0)

	// A group that is behind reads the mirrored records at the source's offsets, from where it was set to.
	late := &queue{
		t:       t,
		ctx:     ctx,
		address: q.address,
		groups:  map[string]func() deliveries{},
		written: q.written,
		settled: map[string]deliveries{},
	}
	for _, start := range []int64{1, 5, 2} {
		if start != 1 {
			answers, err := kadm.NewClient(groupClient(t, q.address)).AlterShareGroupOffsets(ctx, "late", kadm.Offsets{jobsTopic: {0: {At: start}}})
			require.NoError(t, err)
			require.NoError(t, answers.Error())
		}
		at, err := late.start("late", 0)
		require.NoError(t, err)
		require.Equal(t, start, at.StartOffset)
	}
	var due []job
	for j := range q.written {
		if j.partition == 0 && j.offset >= 2 {
			due = append(due, j)
		}
	}
	slices.SortFunc(due, func(a, b job) int { return int(a.offset - b.offset) })
	late.startFranz("late")
	late.done(due)
	require.Len(t, late.settled["late"], len(due))

	b.Switch(ctx, "--back")
	q.work("back", 0)
	b.WaitSwitchable(ctx)
	b.RequireSame(ctx, b.Bootstrap(), a.Bootstrap(), jobsTopic, 0)
	b.Verb(ctx, nil, "groups", "sync", "--all")

	// The groups are done with records that the source takes with it, and must not skip those that get their offsets.
	b.Verb(ctx, nil, "pause", "--all")
	q.work("lost", 0)
	a.Stop()
	b.Switch(ctx, "--source-lost")
	clear(q.settled) // the last acknowledgements are lost too
	q.work("outage", 0)
	a.Launch()
	until(ctx, t, "the failback", func() bool {
		_, code := a.CLI(ctx, "failback", "--mirror", "dc1", "--all")
		return code == 0
	})
	b.Switch(ctx, "--back")
	q.work("cut", 0)

	b.Switch(ctx)
	a.Stop()
	b.Verb(ctx, nil, "detach", "--all", "--as-is")
	q.work("detached", 0)
}
