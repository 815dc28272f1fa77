package worlds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// A bound on the loss covers every topic that the mirror selects, whether or not it is copied.

func (s *twoSites) verdictAt(site string) (v verdict.Result) {
	s.Helper()
	require.NoError(s, s.get(site, "/v1/verdict", &v))
	return v
}

func (s *twoSites) requireUnknownLoss() {
	s.Helper()
	for site := range s.instances {
		v := s.verdictAt(site)
		require.Equal(s, verdict.NotNow, v.State, v.Text)
		require.Negative(s, v.LossSeconds, v.Text)
		require.Negative(s, v.LossRecords, v.Text)
		require.Negative(s, v.Mirrors[0].LossSeconds, v.Text)
		require.NotContains(s, v.Text, "at most")
	}
}

// writeTo returns when the record was acknowledged.
func (s *twoSites) writeTo(site, topic, value string) time.Time {
	s.Helper()
	cl := s.client(site)
	defer cl.Close()
	require.NoError(s, cl.ProduceSync(s.Context(), &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr())
	return time.Now()
}

// beginWithIdleTopic gives the figures a topic that is well, beside t.
func (s *twoSites) beginWithIdleTopic() map[string]*kgo.Client {
	require.NoError(s, s.clusters[primary].CreateTopic("idle", 1, nil))
	return s.begin()
}

func TestTheLossIsUnknownBesideATopicThatWaitsForAFailback(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.beginWithIdleTopic()
		s.run(standby, "switch --to standby --lost")
		s.write(clients[standby], "only on the standby")
		time.Sleep(time.Minute)
		require.Equal(s, 1, s.verdictAt(standby).Partitions, "the idle topic follows")
		s.requireUnknownLoss()
		var tables monitor.Tables
		require.NoError(s, s.get(standby, "/v1/tables", &tables))
		require.Len(s, tables.Partitions, 2)
		require.Equal(s, monitor.PartitionRow{
			Mirror:         "dc1",
			Topic:          "t",
			State:          "NOT_COPIED",
			LossSeconds:    -1,
			LossRecords:    -1,
			BytesPerSecond: -1,
		}, tables.Partitions[1])

		s.lose(standby)
		report := s.run(primary, "switch --to primary --lost")
		require.Contains(s, report, "topic t has not followed cluster standby")
		require.NotContains(s, report, "acknowledged after")
	})
}

func TestTheLossIsUnknownBesideATopicThatWasCreatedAgain(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.beginWithIdleTopic()
		require.NoError(s, s.clusters[primary].DeleteTopic("t"))
		require.NoError(s, s.clusters[primary].CreateTopic("t", 1, nil))
		s.writeTo(primary, "t", "in the new topic")
		time.Sleep(10 * time.Second)
		s.requireUnknownLoss()
		s.run(standby, "delete --topic t")
		s.awaitCheck(primary, standby)
		require.Positive(s, s.verdictAt(standby).LossSeconds)
	})
}

func TestAFailoverNamesATopicThatNothingHasCopied(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		refuse(s.clusters[standby], &kmsg.CreateTopicsResponse{
			Topics: []kmsg.CreateTopicsResponseTopic{{Topic: "new", ErrorCode: kerr.PolicyViolation.Code}},
		})
		require.NoError(s, s.clusters[primary].CreateTopic("new", 1, nil))
		s.writeTo(primary, "new", "never copied")
		time.Sleep(20 * time.Second)
		s.requireUnknownLoss()
		s.lose(primary)
		report := s.run(standby, "switch --to standby --lost")
		require.Contains(s, report, "Records of any age may be missing in what was not copied or could not fail over: topic new.")
	})
}

func TestTheLossIsUnknownBesideATopicThatHasFailedOverAlone(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.beginWithIdleTopic()
		s.run(standby, "failover --topic t")
		s.write(clients[primary], "only on the primary")
		time.Sleep(10 * time.Second)
		s.requireUnknownLoss()
		s.obeys(standby, "status", "failback")
		s.awaitCheck(primary, standby)
		require.Positive(s, s.verdictAt(standby).LossSeconds)
	})
}

func TestABoundCoversANewTopic(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		require.NoError(s, s.clusters[primary].CreateTopic("new", 1, nil))
		written := s.writeTo(primary, "new", "first")
		for len(s.clusters[standby].Stored("new", 0)) == 0 {
			require.Less(s, time.Since(written), 5*time.Second, "a new topic doesn't wait for metadata_refresh")
			v := s.verdictAt(standby)
			copied := len(s.clusters[standby].Stored("new", 0)) > 0
			require.True(s, copied || v.LossSeconds < 0 || v.LossSeconds >= v.At.Sub(written).Seconds(), v.Text)
			time.Sleep(20 * time.Millisecond)
		}
	})
}
