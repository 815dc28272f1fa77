package worlds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// commitAs commits offset 1 for the group g through a site's front, with a library's name and a member's.
func (s *twoSites) commitAs(site, software, member string, generation int32) error {
	s.Helper()
	cl := s.client(site, kgo.SoftwareNameAndVersion(software, "1"), kgo.MaxVersions(kversion.V3_9_0()))
	defer cl.Close()
	q := &kmsg.OffsetCommitRequest{Group: "g", MemberID: member, Generation: generation, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1, LeaderEpoch: -1}}},
	}}
	answer, err := q.RequestWith(s.Context(), cl)
	require.NoError(s, err)
	return kerr.ErrorForCode(answer.Topics[0].Partitions[0].ErrorCode)
}

func (s *twoSites) hasOffset(site string) bool {
	s.Helper()
	offsets, _ := kadm.NewClient(s.client(site)).FetchOffsets(s.Context(), "g") // a group that doesn't exist has none
	offset, found := offsets.Lookup("t", 0)
	return found && offset.At >= 0
}

const javaClient = "apache-kafka-java"

func TestAnEvictedMembersCommitIsDroppedAndCounted(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		require.Error(s, s.commitAs(standby, javaClient, "evicted", 7), "before a failover")
		s.lose(primary)
		s.run(standby, "switch --to standby --lost")
		require.NoError(s, s.instances[standby].Kill())
		s.start(standby)
		s.awaitServing(time.Minute, standby, standby)

		require.NoError(s, s.commitAs(standby, javaClient, "evicted", 7))
		require.NoError(s, s.commitAs(standby, javaClient, "evicted", -1))
		require.Error(s, s.commitAs(standby, "sarama", "evicted", 7), "a library that needs no help")
		require.False(s, s.hasOffset(standby))
		time.Sleep(5 * time.Second)
		require.Contains(s, s.run(standby, "status"), "2 commits acknowledged and not stored")

		require.NoError(s, s.commitAs(standby, javaClient, "", -1), "a tool")
		require.True(s, s.hasOffset(standby))

		time.Sleep(30 * time.Minute)
		require.Error(s, s.commitAs(standby, javaClient, "evicted", 7), "when no evicted member is expected any more")
	})
}

func TestMembersBehindACutLinkAreSparedWhenItIsBack(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.link(true)
		s.run(standby, "switch --to standby --lost")
		require.NoError(s, s.commitAs(standby, javaClient, "evicted", 7))
		time.Sleep(40 * time.Minute)
		s.link(false)
		s.awaitServing(time.Minute, primary, standby)
		time.Sleep(5 * time.Second)
		require.NoError(s, s.commitAs(primary, javaClient, "evicted", 7))
		time.Sleep(5 * time.Second)
		require.Contains(s, s.run(standby, "status"), "2 commits acknowledged and not stored", "those of both instances")

		s.run(standby, "failback --all")
		s.switchTo(standby, primary)
		require.Error(s, s.commitAs(primary, javaClient, "evicted", 7), "after a planned switch")
		s.switchTo(primary, standby)
		require.Error(s, s.commitAs(primary, javaClient, "evicted", 7), "after the planned switch back")
	})
}

func TestAClaimThatMovesNobodyDropsNoCommit(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.lose(standby)
		s.run(primary, "switch --to primary --lost")
		require.Error(s, s.commitAs(primary, javaClient, "zombie", 7))
	})
}
