package worlds

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
	"github.com/lockstep-kafka/lockstep/internal/topics/archive"
)

// These tests play the deletion of topics with topics.undo_for.

// undoFor is much shorter than the week that init writes, because even virtual time costs CPU.
const undoFor = 2 * time.Hour

// prepareUndo creates the topic "gone" with the values "old 0" to "old 2", and so many other topics that two deletions are no disaster.
func prepareUndo(l life) {
	l.topicKeys = ", undo_for: " + undoFor.String()
	l.fill(0, 1, "a", "b", "c", "d")
	require.NoError(l, l.clusters[primary].CreateTopic("gone", 1, nil))
	l.put(l.brokers[primary], "gone", "old 0", "old 1", "old 2")
	var offsets kadm.Offsets
	offsets.AddOffset("gone", 0, 2, -1)
	offsets.AddOffset("a", 0, 1, -1)
	require.NoError(l, l.atBrokers(primary).CommitAllOffsets(l.Context(), "readers", offsets))
}

func runUndo(t *testing.T, f func(life)) { runLife(t, prepareUndo, f) }

func (l life) put(cl *kgo.Client, topic string, values ...string) {
	l.Helper()
	for _, v := range values {
		require.NoError(l, cl.ProduceSync(l.Context(), &kgo.Record{Topic: topic, Key: []byte(v), Value: []byte(v)}).FirstErr())
	}
}

func (l life) deleteTopics(at *kadm.Client, topics ...string) {
	l.Helper()
	results, err := at.DeleteTopics(l.Context(), topics...)
	require.NoError(l, errors.Join(err, results.Error()))
}

func (l life) createTopic(topic string, partitions int32, configs map[string]*string) {
	l.Helper()
	_, err := l.atFront().CreateTopic(l.Context(), partitions, 1, configs, topic)
	require.NoError(l, err)
}

func (l life) values(site, topic string) (values []string) {
	for _, r := range l.records(site, topic) {
		values = append(values, string(r.Value))
	}
	return values
}

// exported returns the offset and value of each record that Lockstep keeps of a deleted topic.
func (l life) exported(site, topic string, flags ...string) (records []string) {
	l.Helper()
	out := l.run(site, "diverged export --deleted --topic "+topic+" "+strings.Join(flags, " "))
	for text := range strings.Lines(out) {
		var line diverged.Line
		require.NoError(l, json.Unmarshal([]byte(text), &line), text)
		require.Equal(l, diverged.Deleted, line.Origin)
		records = append(records, fmt.Sprintf("%d: %s", line.Offset, strings.TrimRight(string(line.Value), "\x00")))
	}
	return records
}

func oldRecords() []string { return []string{"0: old 0", "1: old 1", "2: old 2"} }

// archives returns the names of the archives at a cluster's brokers.
func (l life) archives(site string) []string {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(l.Context(), l.brokers[site])
	require.NoError(l, err)
	var names []string
	for _, t := range resp.Topics {
		if strings.HasPrefix(*t.Topic, archive.Prefix) {
			names = append(names, *t.Topic)
		}
	}
	return names
}

// requireAbsent checks that a client of the site's front finds no trace of a topic, and can't change it.
func (l life) requireAbsent(site, topic string) {
	l.Helper()
	cl := l.client(site)
	all, err := kmsg.NewPtrMetadataRequest().RequestWith(l.Context(), cl)
	require.NoError(l, err)
	require.False(l, slices.ContainsFunc(all.Topics, func(t kmsg.MetadataResponseTopic) bool { return *t.Topic == topic }))

	byName := kmsg.NewPtrMetadataRequest()
	byName.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	one, err := byName.RequestWith(l.Context(), cl.SeedBrokers()[0])
	require.NoError(l, err)
	require.Equal(l, kerr.UnknownTopicOrPartition.Code, one.Topics[0].ErrorCode)
	require.Empty(l, one.Topics[0].Partitions)

	described := kmsg.NewPtrDescribeTopicPartitionsRequest()
	described.Topics = []kmsg.DescribeTopicPartitionsRequestTopic{{Topic: topic}}
	partitions, err := described.RequestWith(l.Context(), cl)
	require.NoError(l, err)
	require.Equal(l, kerr.UnknownTopicOrPartition.Code, partitions.Topics[0].ErrorCode)

	admin := kadm.NewClient(cl)
	configs, err := admin.DescribeTopicConfigs(l.Context(), topic)
	require.NoError(l, err)
	require.ErrorIs(l, configs[0].Err, kerr.UnknownTopicOrPartition)
	offsets, err := admin.FetchOffsets(l.Context(), "readers")
	require.NoError(l, err)
	require.NotContains(l, offsets, topic)
	require.Contains(l, offsets, "a")
	deleted, err := admin.DeleteTopics(l.Context(), topic)
	require.NoError(l, err)
	require.ErrorIs(l, deleted.Error(), kerr.UnknownTopicOrPartition)
}

// skip lets time pass while no instance runs.
func (l life) skip(d time.Duration) {
	for _, i := range l.instances {
		require.NoError(l, i.Stop(time.Minute))
	}
	time.Sleep(d)
	l.start(primary)
	l.start(standby)
	time.Sleep(30 * time.Second)
}

// refuseArchives makes a cluster refuse each write to an archive after the first n, until the result is called.
func (l life) refuseArchives(site string, n int64) (end func()) {
	var ended atomic.Bool
	var writes atomic.Int64
	cluster := l.clusters[site]
	cluster.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		req := r.(*kmsg.ProduceRequest)
		t := req.Topics[0]
		isArchive := strings.Contains(string(t.Partitions[0].Records), `{"v":1,"next":`)
		if ended.Load() || !isArchive || writes.Add(1) <= n {
			return nil, nil, false
		}
		resp := req.ResponseKind().(*kmsg.ProduceResponse)
		refusal := kmsg.NewProduceResponseTopicPartition()
		refusal.Partition = t.Partitions[0].Partition
		refusal.ErrorCode = kerr.TopicAuthorizationFailed.Code
		resp.Topics = []kmsg.ProduceResponseTopic{{Topic: t.Topic, TopicID: t.TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{refusal}}}
		return resp, nil, true
	})
	return func() { ended.Store(true) }
}

func TestADeletedTopicIsHiddenAndThenDeleted(t *testing.T) {
	runUndo(t, func(l life) {
		l.deleteTopics(l.atFront(), "gone")
		time.Sleep(4 * time.Second)
		l.staysReady(70 * time.Second)
		require.NotContains(l, l.run(standby, "switch --check --to standby"), "gone")
		require.NotContains(l, l.run(standby, "describe"), "gone")
		require.Contains(l, l.run(primary, "status"), "1 topic deleted on cluster primary can be recovered: `lockstep diverged list --deleted")
		require.Contains(l, l.run(standby, "describe --topic gone"), "diverged export --deleted --topic gone")
		require.Contains(l, l.run(primary, "diverged list --deleted"), "Lockstep keeps the records of 1 deleted topic.")
		require.Empty(l, l.run(primary, "diverged export --all"), "an import after a failover must not bring the records back")
		require.NotRegexp(l, `lockstep_mirror_(lag|partition_failed).*topic="gone"`, l.metricsAt(standby))
		require.Empty(l, l.archives(standby), "nothing is copied while nobody needs the name")

		file := filepath.Join(l.dir, "deleted.jsonl")
		l.run(primary, "diverged export --deleted --topic gone --output "+file)
		said, code := l.try(primary, "diverged import --topic gone --input "+file)
		require.Equal(l, 1, code)
		require.Contains(l, said, "create it again")

		l.skip(undoFor - 10*time.Minute)
		require.Equal(l, oldRecords(), l.exported(primary, "gone"))
		l.skip(10 * time.Minute)
		require.Nil(l, l.clusters[standby].TopicInfo("gone"))
		said, code = l.try(primary, "diverged export --deleted --topic gone")
		require.Equal(l, 1, code)
		require.Contains(l, said, "keeps no records of a deleted topic gone")
		l.staysReady(5 * time.Second)
	})
}

func TestADeletedTopicDoesNotComeBack(t *testing.T) {
	moves := map[string]func(life){
		"at a switch": func(l life) {
			time.Sleep(5 * time.Second)
			require.NotContains(l, l.run(standby, "switch --to standby"), "gone")
		},
		"at a switch right after the deletion": func(l life) {
			require.NotContains(l, l.run(standby, "switch --to standby"), "gone")
		},
		"at a failover": func(l life) {
			time.Sleep(5 * time.Second)
			l.lose(primary)
			require.NotContains(l, l.run(standby, "switch --lost --to standby"), "gone")
		},
	}
	for name, move := range moves {
		t.Run(name, func(t *testing.T) {
			runUndo(t, func(l life) {
				// The copy stays at the brokers while it can't be archived, as a large one does.
				allow := l.refuseArchives(standby, 0)
				l.deleteTopics(l.atFront(), "gone")
				move(l)
				l.requireAbsent(standby, "gone")
				require.NotNil(l, l.clusters[standby].TopicInfo("gone"))
				require.Equal(l, oldRecords(), l.exported(standby, "gone", "--cluster standby"))

				allow()
				time.Sleep(5 * time.Second)
				cl := l.client(standby)
				_, err := kadm.NewClient(cl).CreateTopic(l.Context(), 1, 1, nil, "gone")
				require.NoError(l, err, "the request waits until the name is free")
				l.put(cl, "gone", "new")
				require.Equal(l, []string{"new"}, l.values(standby, "gone"))
				require.Equal(l, oldRecords(), l.exported(standby, "gone", "--cluster standby"))
			})
		})
	}
}

func TestATopicThatIsCreatedAgainIsMirroredAndItsOldRecordsComeBackOnRequest(t *testing.T) {
	runUndo(t, func(l life) {
		l.deleteTopics(l.atFront(), "gone")
		l.createTopic("gone", 3, map[string]*string{"cleanup.policy": new("compact")})
		l.put(l.client(primary, kgo.RecordPartitioner(kgo.ManualPartitioner())), "gone", "second")
		time.Sleep(4 * time.Second)
		l.staysReady(5 * time.Second)

		l.deleteTopics(l.atBrokers(primary), "gone")
		require.NoError(l, l.clusters[primary].CreateTopic("gone", 1, nil))
		l.put(l.client(primary), "gone", "third")
		time.Sleep(30 * time.Second)
		l.staysReady(5 * time.Second)
		require.Equal(l, append(oldRecords(), "0: second"), l.exported(primary, "gone"))
		require.NotRegexp(l, "level=(WARN|ERROR).*gone", l.node(standby).ReadLog())

		file := filepath.Join(l.dir, "deleted.jsonl")
		l.run(primary, "diverged export --deleted --topic gone --output "+file)
		for range 2 {
			l.run(primary, "diverged import --topic gone --input "+file)
		}
		l.switchTo(primary, standby)
		require.Equal(l, []string{"third", "old 0", "old 1", "old 2", "second"}, l.values(standby, "gone"))

		require.Len(l, l.archives(standby), 2)
		l.skip(undoFor)
		require.Empty(l, l.archives(standby))
		require.Contains(l, l.run(primary, "diverged list --deleted"), "no deleted topic")
	})
}

// After a switch, the former primary's topic has clients' own batches, with transactions and their markers, and then mirrored ones.
func TestAnArchiveHasOnlyWhatClientsCouldRead(t *testing.T) {
	for name, pause := range map[string]time.Duration{"right after a switch": 0, "later": time.Minute} {
		t.Run(name, func(t *testing.T) {
			runUndo(t, func(l life) {
				txn := l.client(primary, kgo.TransactionalID("x"))
				for _, commit := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
					require.NoError(l, txn.BeginTransaction())
					l.put(txn, "gone", fmt.Sprint("committed ", commit))
					require.NoError(l, txn.EndTransaction(l.Context(), commit))
				}
				l.deleteBelow(l.atFront(), 1, "gone")
				want := []string{"1: old 1", "2: old 2", "5: committed true"}
				l.switchTo(primary, standby)
				if pause > 0 {
					l.put(l.client(standby), "gone", "on the standby")
					want = append(want, "7: on the standby")
					time.Sleep(pause)
				}

				l.deleteTopics(l.atFront(), "gone")
				l.createTopic("gone", 1, nil)
				l.put(l.client(standby), "gone", "new")
				time.Sleep(5 * time.Second)
				require.Equal(l, want, l.exported(primary, "gone"))
				require.Contains(l, l.run(primary, "switch --to primary"), "Switched")
				require.Equal(l, []string{"new"}, l.values(primary, "gone"))
			})
		})
	}
}

func TestAnInterruptedArchiveGoesOnAndTheCopyStaysUntilThen(t *testing.T) {
	runUndo(t, func(l life) {
		want := oldRecords()
		cl := l.client(primary, kgo.ProducerBatchCompression(kgo.NoCompression()))
		for n := 3; n < 12; n++ {
			value := fmt.Sprint("large ", n)
			r := &kgo.Record{Topic: "gone", Value: append([]byte(value), make([]byte, 300<<10)...)}
			require.NoError(l, cl.ProduceSync(l.Context(), r).FirstErr())
			want = append(want, fmt.Sprintf("%d: %s", n, value))
		}
		time.Sleep(2 * time.Second)
		allow := l.refuseArchives(standby, 1)
		l.deleteTopics(l.atFront(), "gone")
		l.createTopic("gone", 1, nil)
		time.Sleep(time.Minute)
		require.ErrorContains(l, l.troubles(), "its records could not be archived")
		said, code := l.try(standby, "switch --to standby")
		require.Equal(l, 1, code)
		require.Contains(l, said, "the old records are still being archived")
		require.Equal(l, want, l.exported(primary, "gone"), "the unfinished archive is not exported")

		require.NoError(l, l.instances[standby].Kill())
		allow()
		l.start(standby)
		l.await(2*time.Minute, l.troubles)
		require.Equal(l, want, l.exported(primary, "gone"))
		require.EqualValues(l, 3, l.stored(standby, l.archives(standby)[0])[1], "the first of the three entries was not written again")
	})
}

func TestAnOperatorGivesUpRecordsThatAreBeingArchived(t *testing.T) {
	runUndo(t, func(l life) {
		l.refuseArchives(standby, 0)
		l.deleteTopics(l.atFront(), "gone")
		l.createTopic("gone", 1, nil)
		time.Sleep(5 * time.Second)
		require.Len(l, l.archives(standby), 1)
		l.run(standby, "delete --topic gone")
		l.await(time.Minute, l.troubles)
		time.Sleep(2 * time.Minute)
		require.Empty(l, l.archives(standby))
	})
}

func TestAFailoverThatNamesADeletedTopicBringsItBack(t *testing.T) {
	runUndo(t, func(l life) {
		l.deleteTopics(l.atFront(), "gone")
		time.Sleep(5 * time.Second)
		l.run(standby, "failover --topic gone")
		l.skip(undoFor)
		l.run(standby, "switch --to standby")
		require.Equal(l, []string{"old 0", "old 1", "old 2"}, l.values(standby, "gone"))
	})
}

func TestAFailoverOfAllTopicsLeavesADeletedOneOut(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		l := life{configure(s)}
		prepareUndo(l)
		s.startAs(world.Alone, standby, func(f *world.File) {
			f.Fronts = nil
			f.Plain = world.ListenerAt(instanceIP(standby), world.FrontPort, 1)
		})
		s.await(time.Minute, s.troubles)
		l.deleteTopics(l.atBrokers(primary), "gone")
		time.Sleep(time.Minute)
		l.requireAbsent(standby, "gone")
		require.NotContains(l, l.run(standby, "failover --all --wide"), "gone")
		time.Sleep(5 * time.Second)
		require.Nil(l, l.clusters[standby].TopicInfo("gone"))
		require.Equal(l, oldRecords(), l.exported(standby, "gone"))
	})
}

func TestTopicsThatVanishOneAfterAnotherAreAllKept(t *testing.T) {
	runUndo(t, func(l life) {
		for _, topic := range []string{"gone", "a", "b", "c", "d"} {
			l.deleteTopics(l.atBrokers(primary), topic)
			time.Sleep(time.Minute)
		}
		l.skip(undoFor)
		require.ErrorContains(l, l.troubles(), "source_loss")
		require.Contains(l, l.run(standby, "switch --to standby --force"), "Switched")
		require.Equal(l, []string{"old 0", "old 1", "old 2"}, l.values(standby, "gone"))
	})
}

func TestCheckNamesUndoForUnlessTheFileHasIt(t *testing.T) {
	for keys, want := range map[string]bool{"": true, ", delete_after: 1h": true, ", undo_for: 7d": false} {
		t.Run(keys, func(t *testing.T) {
			runLife(t, func(l life) { l.topicKeys = keys }, func(l life) {
				out := l.run(standby, "check")
				require.Equal(l, want, strings.Contains(out, "topics.undo_for: 7d"), out)
			})
		})
	}
}
