package attempt

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
)

func TestW39OnlyATopicsIDProvesThatClientsHaveDeletedIt(t *testing.T) {
	deleted := func(id ledger.ID) *deletenote.Deletion {
		return &deletenote.Deletion{Step: deletenote.Ended, Cause: deletenote.Retired, SourceID: id}
	}
	require.True(t, deletedByClients(deleted(ledger.ID{1}), kadm.TopicDetail{ID: kadm.TopicID{1}}))
	require.False(t, deletedByClients(deleted(ledger.ID{1}), kadm.TopicDetail{ID: kadm.TopicID{2}}))
	require.False(t, deletedByClients(deleted(ledger.ID{}), kadm.TopicDetail{}))
	require.False(t, deletedByClients(nil, kadm.TopicDetail{ID: kadm.TopicID{1}}))
}

// echoingSource is a copier whose source's ledger says the same of every topic.
type echoingSource struct {
	bareSource
	echoes bool
}

func (s echoingSource) Echoes(context.Context, string, string, time.Time) bool { return s.echoes }

func TestW39AnEchoNeedsTheIDAndTheLedger(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const topic = testTopic + "-own"
		r := newRig(t)
		m, err := r.other.Mirror(testMirror)
		require.NoError(t, err)
		created, err := kadm.NewClient(m.Destination).CreateTopic(t.Context(), 1, 1, nil, topic)
		require.NoError(t, err)
		echoes := func(id kadm.TopicID, byLedger bool) bool {
			half := &switchover.ClusterPart{View: r.other.View, Copier: func() switchover.Copier { return echoingSource{echoes: byLedger} }}
			a := &switchFailover{s: &switchLeader{Service: &routing.Service{ClusterPart: half}}, m: m}
			source := &ask.Snapshot{Metadata: kadm.Metadata{Topics: kadm.TopicDetails{topic: {Topic: topic, ID: id}}}}
			found, err := a.findMirroredBack(t.Context(), source)
			require.NoError(t, err)
			return found[topic]
		}
		require.True(t, echoes(created.ID, true))
		require.False(t, echoes(created.ID, false))
		require.False(t, echoes(kadm.TopicID{1}, true))
	})
}

// The rig's mirror tells the attempt nothing about the logs' beginnings.
func TestW39AnUncomparedCopyMustHaveLostNothing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, k := newRig(t), partkey.Of(testTopic, 0)
		m, err := r.other.Mirror(testMirror)
		require.NoError(t, err)
		oldest := func(copyBegins int64) completeness.Oldest {
			record := *r.partition().Record
			record.Log.Start = copyBegins
			a := &switchFailover{
				s:      r.other.switchLeader,
				m:      m,
				moving: map[string][]*ledger.Partition{testTopic: {{Topic: testTopic, Record: &record}}},
			}
			return a.oldestAfterDecision(t.Context())(k)
		}
		trim := func(adm *kadm.Client) {
			r.eventually("the first record is deleted", func() bool {
				done, err := adm.DeleteRecords(t.Context(), kadm.Offsets{testTopic: {0: {Topic: testTopic, At: 1}}})
				return err == nil && done.Error() == nil
			})
		}
		require.Equal(t, completeness.OldestKept, oldest(0))
		require.Equal(t, completeness.OldestUnknown, oldest(1), "the source still has offset 0")
		trim(kadm.NewClient(m.Destination))
		require.Equal(t, completeness.OldestUnknown, oldest(0))
	})
}
