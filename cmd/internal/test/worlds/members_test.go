package worlds

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// audience is a producer of numbers, and groups that read them from the log's end on.
type audience struct {
	*estate.Deployment
	ctx     context.Context
	running sync.WaitGroup

	mu      sync.Mutex
	written int
	got     map[string][]int // by group
	noticed []string         // callbacks and errors
}

func withAudience(t *testing.T, keys string, f func(*audience)) {
	onTopics(t, world.TwoSites, keys, func(s *estate.Deployment) {
		ctx, cancel := context.WithCancel(s.Context())
		a := &audience{Deployment: s, ctx: ctx, got: map[string][]int{}}
		defer a.running.Wait()
		defer cancel()
		producer := s.Connect("producer", s.Front("dc1"),
			kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.MetadataMinAge(time.Second))
		defer producer.Close() // nothing else ends a write to a front that stays shut
		a.running.Go(func() {
			for n := 1; backoff.Sleep(ctx, 200*time.Millisecond); n++ {
				if producer.ProduceSync(ctx, &kgo.Record{Topic: "in", Value: []byte(strconv.Itoa(n))}).FirstErr() == nil {
					a.locked(func() { a.written = n })
				}
			}
		})
		s.ExpectEventually("status --check", 0, "")
		f(a)
	}, "in")
}

func (a *audience) locked(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f()
}

// join starts a member, whose client id begins with "reader".
func (a *audience) join(group, name string, opts ...kgo.Opt) *kgo.Client {
	notice := func(what any) {
		a.locked(func() { a.noticed = append(a.noticed, fmt.Sprint(group, " ", name, ": ", what)) })
	}
	callback := func(what string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(ctx context.Context, cl *kgo.Client, _ map[string][]int32) {
			notice(what)
			if what == "revoked" && cl.OptValue(kgo.DisableAutoCommit) == false {
				_ = cl.CommitUncommittedOffsets(ctx) // a failure shows as records that are read twice
			}
		}
	}
	cl := a.Connect("reader-"+group+"-"+name, a.Front("dc1"), append([]kgo.Opt{
		kgo.ConsumerGroup(group), kgo.ConsumeTopics("in"), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
		kgo.OnPartitionsAssigned(callback("assigned")),
		kgo.OnPartitionsRevoked(callback("revoked")), kgo.OnPartitionsLost(callback("lost")),
	}, opts...)...)
	a.running.Go(func() {
		for {
			fetches := cl.PollFetches(a.ctx)
			if a.ctx.Err() != nil || fetches.IsClientClosed() {
				return
			}
			fetches.EachError(func(_ string, _ int32, err error) { notice(err) })
			for r := range fetches.RecordsAll() {
				n, _ := strconv.Atoi(string(r.Value))
				a.locked(func() { a.got[group] = append(a.got[group], n) })
			}
		}
	})
	return cl
}

// joinAll starts two members each in a cooperative, an eager and a static group, in one that never commits, and in two of KIP-848.
func (a *audience) joinAll() {
	for _, name := range []string{"a", "b"} {
		a.join("cooperative", name)
		a.join("eager", name, kgo.Balancers(kgo.RangeBalancer()))
		a.join("static", name, kgo.InstanceID(name))
		a.join("cache", name, kgo.DisableAutoCommit())
		a.join("consumer", name, kgo.ServerSideBalancer())
		a.join("ranged", name, kgo.ServerSideBalancer(), kgo.Balancers(kgo.RangeBalancer()), kgo.InstanceID(name))
	}
}

// through lets the groups settle, and calls f. Each group must then get every record once. It returns what the members have noticed.
func (a *audience) through(f func()) (noticed string) {
	a.Helper()
	time.Sleep(20 * time.Second)
	var first, last int
	a.locked(func() { first, a.noticed = a.written, nil })
	f()
	time.Sleep(time.Minute) // a seat that nobody has taken has expired by then
	a.locked(func() { last = a.written })
	time.Sleep(time.Second)
	a.locked(func() {
		require.Greater(a, last, first+100)
		require.NotEmpty(a, a.got)
		for group, got := range a.got {
			got = slices.DeleteFunc(slices.Sorted(slices.Values(got)), func(n int) bool { return n <= first || n > last })
			require.Equal(a, last-first, len(got), "the records of %s, which has noticed %q", group, a.noticed)
			require.Equal(a, last-first, len(slices.Compact(got)), "the different records of %s", group)
		}
		noticed = strings.Join(a.noticed, "\n")
	})
	return noticed
}

func (a *audience) unnoticed(f func()) {
	a.Helper()
	require.Empty(a, a.through(f))
}

func (a *audience) moveTo(cluster string) {
	a.Helper()
	require.NotContains(a, a.Switch("dc1", "--to", cluster), "member")
}

func (a *audience) members(c *world.Cluster, group string) int {
	classic, _ := a.Admin(c).DescribeGroups(a.ctx, group) // a group that doesn't exist has none
	upgraded, _ := a.Admin(c).DescribeConsumerGroups(a.ctx, group)
	return len(classic[group].Members) + len(upgraded[group].Members)
}

func (a *audience) restartAll() {
	for i := range 2 {
		a.Kill(i)
		a.Serve(i)
	}
}

// commit commits offset 1 through the front in a member's name.
func (a *audience) commit(group, member string, generation int32) error {
	q := &kmsg.OffsetCommitRequest{Group: group, MemberID: member, Generation: generation, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: "in", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1, LeaderEpoch: -1}}},
	}}
	return a.send(a.Front("dc1"), q)
}

// send sends a commit that has its topics' names.
func (a *audience) send(address string, q *kmsg.OffsetCommitRequest) error {
	answer, err := q.RequestWith(a.ctx, a.Connect("zombie", address, kgo.MaxVersions(kversion.V3_9_0())))
	require.NoError(a, err)
	return kerr.ErrorForCode(answer.Topics[0].Partitions[0].ErrorCode)
}

func TestMembersDontNoticeSwitches(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.joinAll()
		a.unnoticed(func() {
			a.Expect("switch --to new --check --wide", 0, "the members of 6 running groups move along")
			for _, to := range []string{"new", "old", "new"} {
				a.moveTo(to)
			}
		})
		noticed := a.through(func() {
			a.join("cooperative", "c")
			a.join("consumer", "c", kgo.ServerSideBalancer())
			a.join("eager", "c", kgo.Balancers(kgo.RangeBalancer()))
		})
		require.Regexp(a, `^(\w+ \w: (assigned|revoked)\n?)+$`, noticed, "a later rebalance is an ordinary one")
		a.unnoticed(func() { a.moveTo("old") })
	})
}

func TestMembersMoveAfterARestartOfEveryInstance(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.joinAll()
		a.unnoticed(func() {
			for _, to := range []string{"new", "old"} {
				a.restartAll()
				a.moveTo(to)
			}
			a.restartAll()
		})
	})
}

func TestMembersMoveInAWave(t *testing.T) {
	withAudience(t, estate.WithWaves(`{name: readers, clients: {ids: ['reader-.*']}}`), func(a *audience) {
		a.joinAll()
		a.unnoticed(func() {
			for _, to := range []string{"new", "old", "new"} {
				a.Switch("readers", "--to", to)
			}
			a.moveTo("new")
			cutOut(a.Deployment)
			a.moveTo("old")
		})
	})
}

func TestAZombieStaysFenced(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		member := a.join("g", "a")
		a.through(func() { a.join("g", "b") })
		id, generation := member.GroupMetadata()
		for _, to := range []string{"new", "old"} {
			a.moveTo(to)
			require.NoError(a, a.commit("g", id, generation))
			for earlier := range generation {
				require.ErrorIs(a, a.commit("g", id, earlier), kerr.IllegalGeneration)
			}
			require.ErrorIs(a, a.commit("g", "stranger", generation), kerr.UnknownMemberID)
		}
		a.join("g", "c")
		time.Sleep(20 * time.Second)
		require.ErrorIs(a, a.commit("g", id, generation), kerr.IllegalGeneration)
	})
}

func TestASecondStaticMemberFencesTheFirstJustAfterASwitch(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.join("moved", "first", kgo.InstanceID("one"))
		time.Sleep(10 * time.Second)
		a.moveTo("new")
		a.join("fresh", "first", kgo.InstanceID("one"))
		for _, group := range []string{"moved", "fresh"} {
			a.join(group, "second", kgo.InstanceID("one"))
			time.Sleep(5 * time.Second)
			a.locked(func() { require.Regexp(a, group+" first: .*FENCED_INSTANCE_ID", strings.Join(a.noticed, "\n")) })
		}
	})
}

// at calls f at a moment of the next switch to the new cluster, which waits for it.
func (a *audience) at(moment string, f func()) (end func()) {
	over := a.Meddle(world.Meddling{From: a.Source, To: a.Destination, Moment: moment, Act: "none", Do: f})
	return func() { require.True(a, over().Reached) }
}

func TestAGroupChangesDuringASwitch(t *testing.T) {
	t.Parallel()
	for _, moment := range []string{"armed", "prepared", "fenced"} {
		for _, wait := range []time.Duration{100 * time.Millisecond, 1500 * time.Millisecond} {
			t.Run(fmt.Sprint(moment, " ", wait), func(t *testing.T) {
				withAudience(t, estate.WithWaves(), func(a *audience) {
					eager, hasty := kgo.Balancers(kgo.RangeBalancer()), kgo.HeartbeatInterval(time.Second)
					a.join("grows", "a", hasty)
					a.join("eager", "a", eager, hasty)
					a.join("shrinks", "a", hasty)
					leaver := a.join("shrinks", "b")
					modern := kgo.ServerSideBalancer()
					a.join("grows848", "a", modern)
					a.join("shrinks848", "a", modern)
					modernLeaver := a.join("shrinks848", "b", modern)
					noticed := a.through(func() {
						defer a.at(moment, func() {
							a.join("grows", "b")
							a.join("eager", "b", eager)
							a.join("starts", "a", kgo.DisableAutoCommit(), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
							leaver.Close()
							a.join("grows848", "b", modern)
							modernLeaver.Close()
							time.Sleep(wait)
						})()
						a.moveTo("new")
					})
					require.Regexp(a, `^(\w+ \w: (assigned|revoked)\n?)+$`, noticed)
					for group, n := range map[string]int{
						"grows":      2,
						"eager":      2,
						"shrinks":    1,
						"starts":     1,
						"grows848":   2,
						"shrinks848": 1,
					} {
						require.Equal(a, n, a.members(a.Destination, group), group)
					}
				})
			})
		}
	}
}

func TestAGroupThatNeverSettlesBlocksNoSwitch(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		restless := a.join("g", "a")
		a.join("g", "b")
		noticed := a.through(func() {
			a.running.Go(func() {
				for backoff.Sleep(a.ctx, 100*time.Millisecond) {
					restless.ForceRebalance()
				}
			})
			for _, to := range []string{"new", "old", "new"} {
				a.moveTo(to)
			}
		})
		require.NotContains(a, noticed, "lost")
	})
}

// closings notes when a client first fails to read from each broker.
type closings struct{ at sync.Map }

func (c *closings) OnBrokerRead(b kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if err != nil && key == kmsg.Fetch.Int16() {
		c.at.LoadOrStore(b.NodeID, time.Now())
	}
}

func TestW42AConsumerKeepsOneBrokerWhileItLosesTheOthers(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.ListenerKeys = ", close_at_switch: true"
		a.Configure()
		a.restartAll()
		for p := range int32(2) {
			require.NoError(a, a.Source.MoveTopicPartition("in", p, p))
		}
		var closed closings
		a.join("g", "a", kgo.WithHooks(&closed))
		a.unnoticed(func() { closed.at.Clear(); a.moveTo("new") })
		first, _ := closed.at.Load(int32(0))
		last, _ := closed.at.Load(int32(1))
		require.Greater(a, last.(time.Time).Sub(first.(time.Time)), 200*time.Millisecond)
	})
}

// The coordinator is asked, because franz-go may give a heartbeat up by itself once it has taken a whole session.
func TestASeatWaitsForAClientWithAShortSession(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.ListenerKeys = ", close_at_switch: true"
		a.Configure()
		a.restartAll()
		var connects atomic.Int64 // from this Unix time on
		host := a.Net.Host("clients", "slow")
		a.join("g", "a", kgo.SessionTimeout(10*time.Second),
			kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
				backoff.Sleep(ctx, time.Until(time.Unix(connects.Load(), 0)))
				return host.DialContext(ctx, network, address)
			}))
		time.Sleep(20 * time.Second)
		connects.Store(time.Now().Unix() + 60)
		a.moveTo("new")
		time.Sleep(20 * time.Second)
		require.Equal(a, 1, a.members(a.Destination, "g"), "the seat must outlast two sessions")
		time.Sleep(15 * time.Second)
		require.Zero(a, a.members(a.Destination, "g"), "the seat of a client that never comes must expire")
	})
}

func TestSeatsHaveLongTimeoutsAfterARestartOfEveryInstance(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.join("usual", "a")
		a.join("patient", "a", kgo.SessionTimeout(5*time.Minute), kgo.HeartbeatInterval(2*time.Minute))
		time.Sleep(10 * time.Second)
		a.join("patient", "b", kgo.SessionTimeout(5*time.Minute))
		time.Sleep(5 * time.Minute) // the slow member hears of the other, and hands a partition over
		require.Len(a, a.notesOf(a.Source, "group-timeouts"), 1, "a group with the usual timeouts needs no note")
		a.unnoticed(func() {
			a.restartAll()
			a.moveTo("new")
			time.Sleep(3 * time.Minute)
		})
		require.Empty(a, a.notesOf(a.Source, "group-timeouts"), "the group has no members there")
	})
}
