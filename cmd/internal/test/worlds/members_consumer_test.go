package worlds

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// These tests are about groups with group.protocol=consumer. Those that call joinAll have two of them too.

func TestW45APartitionThatIsBeingRevokedGetsNoSecondOwner(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		var revoking, early, handed atomic.Bool
		began, release := make(chan struct{}), make(chan struct{})
		a.join("g", "a", kgo.ServerSideBalancer(),
			kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, lost map[string][]int32) {
				if len(lost) > 0 && !handed.Load() && revoking.CompareAndSwap(false, true) {
					close(began)
					<-release
					_ = cl.CommitUncommittedOffsets(ctx) // a failure shows as records that are read twice
					revoking.Store(false)
				}
			}))
		noticed := a.through(func() {
			defer close(release)
			defer a.at("prepared", func() {
				a.join("g", "b", kgo.ServerSideBalancer(),
					kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, got map[string][]int32) {
						if len(got) > 0 {
							handed.Store(true)
							early.Store(revoking.Load())
						}
					}))
				<-began
			})()
			a.moveTo("new")
			time.Sleep(12 * time.Second)
		})
		require.NotContains(a, noticed, "lost")
		require.True(a, handed.Load())
		require.False(a, early.Load())
	})
}

func TestAZombieOfTheConsumerProtocolStaysFenced(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		member := a.join("g", "a", kgo.ServerSideBalancer(), kgo.InstanceID("one"))
		a.through(func() { a.join("g", "b", kgo.ServerSideBalancer()) })
		id, epoch := member.GroupMetadata()
		for _, to := range []string{"new", "old"} {
			a.moveTo(to)
			require.NoError(a, a.commit("g", id, epoch))
			require.NoError(a, a.commit("g", id, epoch-1), "it may have missed the answer that raised its epoch")
			require.ErrorIs(a, a.commit("g", "zombie", epoch), kerr.UnknownMemberID)
		}
		a.join("g", "rival", kgo.ServerSideBalancer(), kgo.InstanceID("one"))
		time.Sleep(10 * time.Second)
		a.locked(func() { require.Regexp(a, "rival: .*UNRELEASED_INSTANCE_ID", strings.Join(a.noticed, "\n")) })
	})
}

// onUpgrade lets f respond to the heartbeats that upgrade seats, unless it returns nil.
func (a *audience) onUpgrade(f func(group string) *kerr.Error) {
	a.Destination.ControlKey(kmsg.ConsumerGroupHeartbeat.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		q := r.(*kmsg.ConsumerGroupHeartbeatRequest)
		if refusal := f(q.Group); refusal != nil && q.Version == 0 {
			a.Destination.KeepControl()
			return &kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: refusal.Code}, nil, true
		}
		return nil, nil, false
	})
}

func TestUpgradedSeatsOfAnAttemptThatIsGivenUpHinderNoSwitch(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.joinAll()
		var refusal atomic.Pointer[kerr.Error]
		a.onUpgrade(func(group string) *kerr.Error { return map[string]*kerr.Error{"never": refusal.Load()}[group] })
		a.join("never", "a", kgo.ServerSideBalancer(), kgo.DisableAutoCommit())
		a.unnoticed(func() {
			refusal.Store(kerr.GroupIDNotFound)
			a.Expect("switch --to new", exitFailed, unwrapped(`group "?never"? .*group.consumer.migration.policy.* may skip records`))
			refusal.Store(kerr.CoordinatorLoadInProgress)
			a.Expect("switch --to new", exitFailed, "Given up")
			refusal.Store(nil)
			a.moveTo("new")
		})
	})
}

func TestAGroupWithABrokersRegexIsNamed(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.join("g", "a", kgo.ServerSideBalancer(), kgo.ConsumeTopics("^in$"), kgo.ConsumeRegex(), kgo.DisableAutoCommit())
		a.unnoticed(func() {
			a.Expect("switch --to new", exitFailed, unwrapped(`Refused: .*group "?g"? .*regular expression.* may skip records`))
		})
	})
}

func TestMembersOutlastAFrontThatStaysShut(t *testing.T) {
	t.Parallel()
	for pause, exit := range map[string]int{"70s": exitFailed, "2m": 0} {
		t.Run(pause, func(t *testing.T) {
			withAudience(t, estate.WithWaves(), func(a *audience) {
				a.joinAll()
				a.unnoticed(func() {
					defer a.Meddle(world.Meddling{
						From:        a.Source,
						To:          a.Destination,
						Moment:      "fenced",
						Act:         "none",
						RequestKind: "log ends",
						For:         80 * time.Second,
					})()
					began := time.Now()
					a.Expect("switch --to new --max-pause "+pause, exit, "")
					require.Greater(a, time.Since(began), 70*time.Second)
				})
			})
		})
	}
}
