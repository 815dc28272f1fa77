package worlds

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

const (
	everyTopic = `topics: {include: [".*"]}`
	// slowFills makes each fill take longer than clients may wait.
	slowFills    = everyTopic + ", max_bytes_per_second: 64KiB, same_offsets: {enabled: true, room: 1000000}"
	checkToNew   = "switch --to new --check"
	copiedAgain  = "copied again with room"
	recopyAdvice = `lockstep\s+recopy\s+--topic\s+pay`
)

func TestASwitchWaitsForTheFillOfANewTopic(t *testing.T) {
	for _, policy := range []string{"delete", "compact"} {
		t.Run(policy, func(t *testing.T) {
			onTopics(t, world.TwoSites, slowFills, func(s *estate.Deployment) {
				s.ExpectEventually(checkToNew, 0, "yes")
				_, err := s.Admin(s.Source).CreateTopic(s.Context(), 3, 1, map[string]*string{"cleanup.policy": &policy}, "fresh")
				require.NoError(s, err)
				s.Expect("switch --to new", 0, "Switched")
				require.NotContains(s, s.ExpectEventually("detach --topic fresh", 0, "Detached"), "translat")
			}, "pay")
		})
	}
}

func TestASwitchDoesNotWaitForALongFill(t *testing.T) {
	onTopics(t, world.TwoSites,
		everyTopic+", max_bytes_per_second: 64KiB, same_offsets: {enabled: true, room: 2000000000, room_for: [a, b]}",
		func(s *estate.Deployment) {
			s.ExpectEventually("status", 0, "4 partitions being filled")
			require.NotContains(s, s.Expect("switch --to new", 1, `2 topics \(a, b\) are still being filled`), "Waiting")
		}, "a", "b")
}

// payAt writes a record to pay-0, in a transaction if there is an id.
func payAt(s *estate.Deployment, address, id, value string) {
	opts := []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner())}
	if id != "" {
		opts = append(opts, kgo.TransactionalID(id))
	}
	cl := s.Connect("payer", address, opts...)
	if id != "" {
		require.NoError(s, cl.BeginTransaction())
	}
	require.NoError(s, cl.ProduceSync(s.Context(), &kgo.Record{Topic: "pay", Value: []byte(value)}).FirstErr())
	if id != "" {
		require.NoError(s, cl.EndTransaction(s.Context(), kgo.TryCommit))
	}
}

// firstHoles gives a copy that has begun without room the records 0, 1 and 2, each in a transaction.
func firstHoles(s *estate.Deployment) {
	s.ExpectEventually(checkToNew, 0, "yes")
	for i := range 3 {
		payAt(s, s.Front("dc1"), "pay", fmt.Sprint(i))
	}
}

func paidAtBrokers(s *estate.Deployment) (values []string) {
	starts, err := s.Admin(s.Destination).ListStartOffsets(s.Context(), "pay")
	require.NoError(s, err)
	for _, r := range s.Destination.Stored("pay", 0) {
		if r.Offset >= starts["pay"][0].Offset && len(r.Value) > 0 {
			values = append(values, string(r.Value))
		}
	}
	return values
}

// commitBooks gives a group an offset on both clusters.
func commitBooks(s *estate.Deployment, offset int64) {
	var at kadm.Offsets
	at.AddOffset("pay", 0, offset, -1)
	require.NoError(s, s.Admin(s.Source).CommitAllOffsets(s.Context(), "books", at))
	time.Sleep(time.Second)
	s.Expect("groups sync --all", 0, "")
	require.Equal(s, offset, booksAt(s))
}

func booksAt(s *estate.Deployment) int64 {
	offsets, err := s.Admin(s.Destination).FetchOffsets(s.Context(), "books")
	require.NoError(s, err)
	return offsets["pay"][0].At
}

func leavesWhole(s *estate.Deployment) {
	require.NotContains(s, s.ExpectEventually("detach --topic pay", 0, "Detached"), "translat")
	require.Equal(s, []string{"0", "1", "2"}, paidAtBrokers(s))
}

func TestH35FirstTransactionsGetRoom(t *testing.T) {
	for name, meanwhile := range map[string]func(*estate.Deployment){
		"calm":    func(s *estate.Deployment) { s.Expect("status --check", 4, "being filled") },
		"restart": func(s *estate.Deployment) { s.Kill(0); s.Serve(0); s.ExpectEventually(checkToNew, 0, "yes") },
		"pause":   func(s *estate.Deployment) { s.Expect("pause --all", 0, ""); s.Expect("resume --all", 0, "") },
		"forced":  func(s *estate.Deployment) { s.Expect("switch --to new --force --max-pause 100ms", 1, "Given up") },
	} {
		t.Run(name, func(t *testing.T) {
			onTopics(t, world.TwoSites, slowFills, func(s *estate.Deployment) {
				firstHoles(s)
				commitBooks(s, 4)
				s.ExpectEventually(checkToNew, 1, "pay is still being filled")
				time.Sleep(2 * time.Second)
				meanwhile(s)
				s.Expect("switch --to new", 0, "Switched")
				require.EqualValues(s, 4, booksAt(s))
				leavesWhole(s)
			}, "pay")
		})
	}
}

func TestH35RoomIsMadeUnderRunningClients(t *testing.T) {
	for _, wait := range []time.Duration{2 * time.Second, 4 * time.Second, 6 * time.Second, 20 * time.Second} {
		t.Run(wait.String(), func(t *testing.T) {
			onTopics(t, world.TwoSites, everyTopic+", same_offsets: {enabled: true, room: 20000}", func(s *estate.Deployment) {
				s.ExpectEventually(checkToNew, 0, "yes")
				c := s.StartWorkload(func(string) string { return "dc1" }, estate.App{ID: "feed", Writes: []string{"in"}},
					estate.App{ID: "job", Reads: []string{"in"}, Writes: []string{"pay"}}, estate.App{ID: "books", Reads: []string{"pay"}})
				time.Sleep(wait)
				s.Expect("switch --to new", 0, "Switched")
				s.Switch("dc1", "--to old")
				s.Audit(c)
				if wait > 10*time.Second {
					require.Equal(s, 2, strings.Count(s.Logged(0), copiedAgain))
				}
			}, "in", "pay")
		})
	}
}

func TestH35AForeignRecordIsNotDeletedForRoom(t *testing.T) {
	t.Run("before", func(t *testing.T) {
		onTopics(t, world.TwoSites, slowFills, func(s *estate.Deployment) {
			s.ExpectEventually(checkToNew, 0, "yes")
			payAt(s, s.Destination.Addr(0), "", "foreign")
			firstHoles(s)
			s.ExpectEventually(checkToNew, 1, recopyAdvice+`(?s:.*)by\s+others`)
			require.Contains(s, paidAtBrokers(s), "foreign")
		}, "pay")
	})
	t.Run("during the fill", func(t *testing.T) {
		onTopics(t, world.TwoSites, slowFills, func(s *estate.Deployment) {
			firstHoles(s)
			s.ExpectEventually(checkToNew, 1, "pay is still being filled")
			time.Sleep(3 * time.Second)
			payAt(s, s.Destination.Addr(0), "", "foreign")
			s.ExpectEventually(checkToNew, 0, "yes")
			require.Equal(s, []string{"foreign", "0", "1", "2"}, paidAtBrokers(s))
		}, "pay")
	})
}

func TestH35AStandbyGetsRoomOnlyByCommand(t *testing.T) {
	onTopics(t, world.TwoSites, slowFills+", zero_loss: {topics: [other]}", func(s *estate.Deployment) {
		firstHoles(s)
		s.ExpectEventually(checkToNew, 1, recopyAdvice+`(?s:.*)standby`)
		require.NotContains(s, s.Logged(0), copiedAgain)
		s.Expect("recopy --topic pay", 0, "copies pay again")
		s.Expect("switch --to new", 0, "Switched")
		leavesWhole(s)
	}, "pay", "other")
}

func TestARecopyGivesRoomForHolesThatNoSampleFinds(t *testing.T) {
	onTopics(t, world.TwoSites, slowFills+", zero_loss: {topics: [other]}", func(s *estate.Deployment) {
		firstHoles(s)
		s.ExpectEventually(checkToNew, 1, recopyAdvice)
		var below kadm.Offsets
		below.AddOffset("pay", 0, 6, -1)
		_, err := s.Admin(s.Source).DeleteRecords(s.Context(), below)
		require.NoError(s, err)
		s.Source.ControlKey(int16(kmsg.DescribeProducers), func(q kmsg.Request) (kmsg.Response, error, bool) {
			s.Source.KeepControl()
			return q.ResponseKind(), nil, true // the brokers have forgotten the producer
		})
		s.Expect("recopy --topic pay --discard-local", 0, "copies pay again")
		time.Sleep(time.Minute)
		ends, err := s.Admin(s.Destination).ListEndOffsets(s.Context(), "pay")
		require.NoError(s, err)
		require.EqualValues(s, 1_000_006, ends["pay"][0].Offset)
	}, "pay", "other")
}

func TestH35ALostSourceIsNotNeededToEndTheFill(t *testing.T) {
	onTopics(t, world.TwoSites, slowFills, func(s *estate.Deployment) {
		firstHoles(s)
		commitBooks(s, 4)
		s.ExpectEventually(checkToNew, 1, "pay is still being filled")
		time.Sleep(2 * time.Second)
		s.Lose("old")
		s.Expect("switch --to new --lost", 0, "Switched.*known to be missing: 6")
		require.Zero(s, booksAt(s), "the group would skip the records to come")
		payAt(s, s.Front("dc1"), "", "afterwards")
		time.Sleep(time.Minute)
		require.Equal(s, []string{"afterwards"}, paidAtBrokers(s))
	}, "pay")
}

func TestH35TheCopyOfALostSourceIsKept(t *testing.T) {
	onTopics(t, world.TwoSites, slowFills, func(s *estate.Deployment) {
		firstHoles(s)
		time.Sleep(time.Second) // the next checkpoint finds the holes
		s.Lose("old")
		time.Sleep(time.Minute)
		s.Expect("switch --to new --lost", 0, "Switched")
		require.Equal(s, []string{"0", "1", "2"}, paidAtBrokers(s))
	}, "pay")
}

// The source's log start has moved, and no fetch has told the mirror yet.
func TestH35ACopyWithRecordsThatTheSourceHasDeletedIsKept(t *testing.T) {
	onTopics(t, world.TwoSites, slowFills, func(s *estate.Deployment) {
		firstHoles(s)
		s.Source.ControlKey(int16(kmsg.ListOffsets), func(q kmsg.Request) (kmsg.Response, error, bool) {
			s.Source.KeepControl()
			const earliest = -2
			asked, answer := q.(*kmsg.ListOffsetsRequest).Topics, q.ResponseKind().(*kmsg.ListOffsetsResponse)
			answer.Topics = []kmsg.ListOffsetsResponseTopic{
				{Topic: "pay", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: 2}}},
			}
			return answer, nil, len(asked) == 1 && asked[0].Topic == "pay" && len(asked[0].Partitions) == 1 && asked[0].Partitions[0].Timestamp == earliest
		})
		s.ExpectEventually(checkToNew, 1, recopyAdvice+`(?s:.*)had\s+deleted`)
		require.NotContains(s, s.Logged(0), copiedAgain)
		require.Equal(s, []string{"0", "1", "2"}, paidAtBrokers(s))
	}, "pay")
}
