package worlds

import (
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// These tests play ordinary events in the life of a standby, with the default metadata_refresh and without an operator.

const day = 24 * time.Hour

// troubles returns what the verdict at the standby's site reports, or nil if it is ready without a warning.
func (s *twoSites) troubles() error {
	var v verdict.Result
	if err := s.get(standby, "/v1/verdict", &v); err != nil {
		return err
	}
	if v.State != verdict.Ready || len(v.Troubles) > 0 {
		return fmt.Errorf("%s: %+v", v.Text, v.Troubles)
	}
	return nil
}

// staysReady checks every second that the verdict is ready and has no warning.
func (s *twoSites) staysReady(d time.Duration) {
	s.Helper()
	for range d / time.Second {
		time.Sleep(time.Second)
		require.NoError(s, s.troubles())
	}
}

func (s *twoSites) restart(site string) {
	require.NoError(s, s.instances[site].Stop(time.Minute))
	s.start(site)
	require.NoError(s, s.instances[site].AwaitReady(20*time.Second))
}

// life has two sites, and an administrator who works through a front or at the brokers.
type life struct{ configured }

// runLife starts both sites, after prepare has filled the primary.
func runLife(t *testing.T, prepare, f func(life)) {
	runTwoSites(t, func(s *twoSites) {
		l := life{configure(s)}
		prepare(l)
		s.begin()
		s.await(time.Minute, s.troubles)
		f(l)
	})
}

func (l life) atBrokers(site string) *kadm.Client { return kadm.NewClient(l.brokers[site]) }

func (l life) atFront() *kadm.Client { return kadm.NewClient(l.client(primary)) }

// fill writes n records of the given age to each topic, one in each batch. It creates the topics that the primary lacks.
func (l life) fill(age time.Duration, n int, topics ...string) {
	for _, topic := range topics {
		if l.clusters[primary].TopicInfo(topic) == nil {
			require.NoError(l, l.clusters[primary].CreateTopic(topic, 1, nil))
		}
		for range n {
			r := &kgo.Record{Topic: topic, Value: make([]byte, 100), Timestamp: time.Now().Add(-age)}
			require.NoError(l, l.brokers[primary].ProduceSync(l.Context(), r).FirstErr())
		}
	}
}

func (l life) alter(at *kadm.Client, key string, value int64, topics ...string) {
	change := []kadm.AlterConfig{{Name: key, Value: new(strconv.FormatInt(value, 10))}}
	results, err := at.AlterTopicConfigs(l.Context(), change, topics...)
	require.NoError(l, err)
	for _, r := range results {
		require.NoError(l, r.Err)
	}
}

func (l life) retain(at *kadm.Client, d time.Duration, topics ...string) {
	l.alter(at, "retention.ms", d.Milliseconds(), topics...)
}

func (l life) retains(site, topic string, want time.Duration) error {
	found, err := l.atBrokers(site).DescribeTopicConfigs(l.Context(), topic)
	if err != nil {
		return err
	}
	for _, c := range found[0].Configs {
		if c.Key == "retention.ms" && c.MaybeValue() == strconv.FormatInt(want.Milliseconds(), 10) {
			return nil
		}
	}
	return fmt.Errorf("%s at %s has another retention than %v", topic, site, want)
}

func (l life) deleteBelow(at *kadm.Client, offset int64, topics ...string) {
	var below kadm.Offsets
	for _, topic := range topics {
		below.AddOffset(topic, 0, offset, -1)
	}
	results, err := at.DeleteRecords(l.Context(), below)
	require.NoError(l, errors.Join(err, results.Error()))
}

// stored returns the log start and the log end at a cluster's brokers.
func (l life) stored(site, topic string) [2]int64 {
	p := l.clusters[site].PartitionInfo(topic, 0)
	return [2]int64{p.LogStartOffset, p.HighWatermark}
}

// offsets returns the offsets of the records that a client of the standby's site reads.
func (l life) offsets(topic string) (offsets []int64) {
	for _, r := range l.records(standby, topic) {
		offsets = append(offsets, r.Offset)
	}
	return offsets
}

func TestChangesThroughAFrontAreCopiedWithinFiveSeconds(t *testing.T) {
	// Each kind changes three times, so that no regular sync can explain the result.
	changeAll := func(l life, front *kgo.Client, copyAt string) {
		r := renamed(l)
		for n := range 3 {
			l.retain(kadm.NewClient(front), time.Duration(n+1)*day, "t")
			time.Sleep(5 * time.Second)
			require.NoError(l, l.retains(copyAt, "t", time.Duration(n+1)*day))

			l.set(front, 50000+n, "a")
			time.Sleep(5 * time.Second)
			require.NoError(l, l.has(copyAt, "a", 50000+n))

			quota := fmt.Sprint("a:", 50000+n)
			_, err := kadm.NewClient(front).CreateACLs(l.Context(), readRule("a+x"))
			require.NoError(l, err)
			time.Sleep(5 * time.Second)
			require.NoError(l, r.holds(copyAt, "a+x stays+x "+quota))
			r.remove(front, "a+x")
			time.Sleep(5 * time.Second)
			require.NoError(l, r.holds(copyAt, "stays+x "+quota))
		}
	}
	prepare := func(l life) {
		l.mirrorKeys = ", " + writesAtOnce
		renamed(l).add(primary, "stays+x")
	}
	t.Run("at two sites", func(t *testing.T) {
		runLife(t, prepare, func(l life) {
			changeAll(l, l.client(primary), standby)
			l.switchTo(primary, standby)
			l.awaitCheck(standby, primary)
			changeAll(l, l.client(standby), primary)
		})
	})
	t.Run("with a primary that has no ledger", func(t *testing.T) {
		runTwoSites(t, func(s *twoSites) {
			l := life{configure(s)}
			prepare(l)
			s.startAs(world.ReadOnly, standby)
			s.await(time.Minute, func() error { return s.get(standby, "/readyz", nil) })
			s.awaitCheck(standby, standby)
			changeAll(l, l.client(standby), standby)
		})
	})
}

func TestALoweredRetentionIsNoLoss(t *testing.T) {
	topics := []string{"a", "b", "c"}
	prepare := func(l life) {
		l.fill(3*day, 20, topics...)
		l.fill(0, 2, topics...)
	}
	runLife(t, prepare, func(l life) {
		l.retain(l.atBrokers(primary), day, topics...)
		l.clusters[primary].ApplyRetention()
		require.Equal(l, [2]int64{20, 22}, l.stored(primary, "a"))
		l.staysReady(10 * time.Second)
		require.NoError(l, l.retains(standby, "a", day), "the deletion has made Lockstep read the configs")

		l.switchTo(primary, standby)
		require.Equal(l, []int64{20, 21}, l.offsets("a"))
	})
}

func TestRecordsThatHadExpiredStayExpired(t *testing.T) {
	for key, limits := range map[string][2]int64{
		"retention.ms":    {day.Milliseconds(), 30 * day.Milliseconds()},
		"retention.bytes": {1500, 1 << 30},
	} {
		t.Run(key, func(t *testing.T) {
			prepare := func(l life) {
				l.fill(0, 0, "a")
				l.alter(l.atBrokers(primary), key, limits[0], "a")
			}
			runLife(t, prepare, func(l life) {
				for _, age := range []time.Duration{3 * day, 0} {
					for range 15 {
						l.fill(age, 1, "a")
						time.Sleep(time.Second) // The mirror would merge batches that come together.
					}
				}
				// This stands for the standby's sweep. kfake's own would go below retention.bytes, which Kafka's never does.
				const deleted = 4
				l.deleteBelow(l.atBrokers(standby), deleted, "a")
				l.alter(l.atFront(), key, limits[1], "a")
				l.staysReady(90 * time.Second)
				require.Zero(l, l.stored(primary, "a")[0], "the primary still has the records")

				l.restart(standby)
				l.await(time.Minute, l.troubles)
				l.staysReady(time.Minute)

				l.deleteBelow(l.atBrokers(standby), 17, "a")
				time.Sleep(time.Minute)
				require.ErrorContains(l, l.troubles(), "trimmed by", "a later deletion is still a loss")
			})
		})
	}
}

func TestARetentionThatOnlyTheStandbyHasAppliedIsALoss(t *testing.T) {
	runLife(t, func(l life) { l.fill(time.Hour, 20, "a") }, func(l life) {
		l.retain(l.atFront(), time.Second, "a")
		time.Sleep(10 * time.Second)
		l.clusters[standby].ApplyRetention()
		l.retain(l.atFront(), 7*day, "a")
		time.Sleep(time.Minute)
		require.ErrorContains(l, l.troubles(), "20 offsets")
	})
}

func TestKeptRecordsStopNoCopying(t *testing.T) {
	topics := []string{"a", "b", "c"}
	const lost = "3 partitions with records that cluster primary has lost"
	runLife(t, func(l life) { l.fill(0, 4, topics...) }, func(l life) {
		// The copy of c misses two records, because the primary deletes them while the standby's instance is down.
		require.NoError(l, l.instances[standby].Stop(time.Minute))
		l.fill(0, 2, "c")
		l.deleteBelow(l.atBrokers(primary), 4, "a", "b")
		l.deleteBelow(l.atBrokers(primary), 6, "c")
		l.start(standby)
		time.Sleep(30 * time.Second)
		require.Contains(l, l.run(standby, "status"), lost)

		// With so many new records, the deletion alone would no longer look like a loss.
		l.fill(0, 10, topics...)
		l.restart(standby)
		time.Sleep(time.Minute)
		require.Contains(l, l.run(standby, "status"), lost)

		require.Contains(l, l.run(standby, "switch --to standby"), "the switch brings clients to those that are kept")
		require.Len(l, l.offsets("a"), 14)
		require.Equal(l, []int64{0, 1, 2, 3, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}, l.offsets("c"))
	})
}

func TestKeptRecordsNeedNoDecisionOnceTheyHaveExpired(t *testing.T) {
	topics := []string{"a", "b", "c"}
	runLife(t, func(l life) { l.fill(7*day-5*time.Minute, 4, topics...) }, func(l life) {
		l.deleteBelow(l.atBrokers(primary), 4, topics...)
		time.Sleep(10 * time.Second)
		l.fill(0, 1, topics...)
		require.ErrorContains(l, l.troubles(), "has lost data")

		time.Sleep(5 * time.Minute)
		l.clusters[standby].ApplyRetention()
		l.await(time.Minute, l.troubles)
		l.switchTo(primary, standby)
		require.Equal(l, []int64{4}, l.offsets("a"))
	})
}

func TestRecordsThatAnApplicationHasPurgedAreNotMissed(t *testing.T) {
	topics := []string{"app-repartition", "queue", "control"}
	runLife(t, func(l life) { l.fill(0, 1, topics...) }, func(l life) {
		require.NoError(l, l.instances[standby].Stop(time.Minute))
		l.fill(0, 3, topics...)
		l.deleteBelow(l.atBrokers(primary), 3, "app-repartition", "control")
		l.deleteBelow(l.atFront(), 3, "queue")
		l.start(standby)
		time.Sleep(time.Minute)
		require.Regexp(l, `1 partition with records that were never mirrored.*control`, l.troubles())
	})
}

func TestClientsMayDeleteAllGroupsAndQuotasThroughAFront(t *testing.T) {
	var names []string
	for n := range 12 {
		names = append(names, fmt.Sprint("g", n))
	}
	prepare := func(l life) {
		l.mirrorKeys = copyQuotas
		l.set(l.brokers[primary], 50000, names[:4]...)
		var at kadm.Offsets
		at.AddOffset("t", 0, 0, -1)
		for _, name := range names {
			require.NoError(l, l.atBrokers(primary).CommitAllOffsets(l.Context(), name, at))
		}
	}
	runLife(t, prepare, func(l life) {
		copied := func() int {
			groups, err := l.atBrokers(standby).ListGroups(l.Context())
			require.NoError(l, err)
			return len(groups) - 1 // One group is Lockstep's own.
		}
		require.Equal(l, len(names), copied())
		l.await(time.Minute, func() error { return l.has(standby, "g0", 50000) })

		// While the standby's instance is down, the deletions add up.
		require.NoError(l, l.instances[standby].Stop(time.Minute))
		l.set(l.client(primary), 0, names[:4]...)
		deleted, err := l.atFront().DeleteGroups(l.Context(), names...)
		require.NoError(l, errors.Join(err, deleted.Error()))
		time.Sleep(5 * time.Minute)
		l.start(standby)
		l.await(time.Minute, l.troubles)
		l.staysReady(time.Minute)
		require.Zero(l, copied())
		require.NoError(l, l.has(standby, "g0", 0))
	})
}

func TestAnEarlierDeletionExplainsNoLaterLoss(t *testing.T) {
	names := []string{"a", "b", "c"}
	prepare := func(l life) {
		l.mirrorKeys = copyQuotas
		l.set(l.brokers[primary], 50000, names...)
	}
	runLife(t, prepare, func(l life) {
		var at kadm.Offsets
		at.AddOffset("t", 0, 0, -1)
		create := func() {
			l.set(l.client(primary), 50000, names...)
			for _, name := range names {
				require.NoError(l, l.atFront().CommitAllOffsets(l.Context(), name, at))
			}
			time.Sleep(3 * time.Minute)
		}
		remove := func(cl *kgo.Client) {
			deleted, err := kadm.NewClient(cl).DeleteGroups(l.Context(), names...)
			require.NoError(l, errors.Join(err, deleted.Error()))
		}
		create()
		l.set(l.client(primary), 0, names...)
		remove(l.client(primary))
		l.staysReady(10 * time.Second)
		create()

		l.set(l.brokers[primary], 0, names...)
		remove(l.brokers[primary])
		time.Sleep(2 * time.Minute)
		said := l.run(standby, "status --wide")
		for _, kind := range []string{"groups", "group configs", "quotas"} {
			require.Contains(l, said, "3 "+kind+" lost at once")
		}
	})
}

// The former primary's ledger knows neither which records have expired since the clients came back, nor which they have written.
func TestRecordsThatExpiredOnBothClustersAreNoLossAtASwitch(t *testing.T) {
	topics := []string{"a", "b", "c"}
	runLife(t, func(l life) { l.fill(3*day, 20, topics...) }, func(l life) {
		l.switchTo(primary, standby)
		l.switchTo(standby, primary)
		for _, topic := range topics {
			l.put(l.client(primary), topic, "new")
		}
		l.retain(l.atFront(), day, topics...)
		time.Sleep(5 * time.Second)
		l.clusters[primary].ApplyRetention()
		time.Sleep(time.Minute)

		l.switchTo(primary, standby)
		time.Sleep(10 * time.Second)
		l.staysReady(10 * time.Second)
	})
}
