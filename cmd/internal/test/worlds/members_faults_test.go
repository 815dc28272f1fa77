package worlds

import (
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
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// unwrapped lets a pattern match a text whose lines are wrapped.
func unwrapped(pattern string) string { return strings.ReplaceAll(pattern, " ", `\s+`) }

// onSeats lets f respond to the JoinGroup of each seat at the new cluster with an error, unless it returns nil.
func (a *audience) onSeats(f func(*kmsg.JoinGroupRequest) *kerr.Error) {
	a.Destination.ControlKey(kmsg.JoinGroup.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		q := r.(*kmsg.JoinGroupRequest)
		if q.Group == ledger.Group || !strings.HasPrefix(q.Protocols[len(q.Protocols)-1].Name, "lockstep-") {
			return nil, nil, false
		}
		refusal := f(q)
		if refusal == nil {
			return nil, nil, false
		}
		a.Destination.KeepControl()
		return &kmsg.JoinGroupResponse{Version: q.Version, ErrorCode: refusal.Code}, nil, true
	})
}

func TestNobodySkipsInSilence(t *testing.T) {
	const skips = `group "?cache"? can't move along \(the other cluster answers GROUP_AUTHORIZATION_FAILED\), so they join again, and may skip records`
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.joinAll()
		a.onSeats(func(q *kmsg.JoinGroupRequest) *kerr.Error {
			return map[string]*kerr.Error{"cache": kerr.GroupAuthorizationFailed, "eager": kerr.GroupMaxSizeReached}[q.Group]
		})
		a.unnoticed(func() {
			require.NotContains(a, a.Expect("switch --to new", exitFailed, unwrapped(skips+".*--force")), "held back for")
		})
		a.Expect("switch --to new --force", 0, unwrapped(skips+`.*group "?eager"? .*read again what they have not committed`))
	})
}

func TestStatusAndFailoverNameGroupsWithoutOffsets(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.joinAll()
		time.Sleep(time.Minute)
		a.Log(a.Expect("status --check", 0, unwrapped("1 group that may skip records at a failover.*cache")))
		a.Lose("old")
		a.Log(a.ExpectEventually("switch --to new --lost", 0, unwrapped(`members of group "?cache"? join again, and may skip records`)))
		out, _ := a.Run("status")
		require.NotContains(a, out, "may skip")
	})
}

func TestAGroupPastTheFrontGetsNoSeats(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.join("direct", "a", kgo.SeedBrokers(a.Source.Addr(0)))
		time.Sleep(20 * time.Second)
		require.Regexp(a, unwrapped(`no front has heard a member of group "?direct`), a.Switch("dc1", "--to", "new"))
		require.Zero(a, a.members(a.Destination, "direct"))
	})
}

func TestSeatsOutlastASlowCoordinator(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.join("brief", "a", kgo.SessionTimeout(10*time.Second), kgo.AutoCommitInterval(time.Second))
		a.join("slow", "a")
		a.unnoticed(func() {
			loaded := time.Now().Add(28 * time.Second)
			a.onSeats(func(q *kmsg.JoinGroupRequest) *kerr.Error {
				return map[bool]*kerr.Error{true: kerr.CoordinatorLoadInProgress}[q.Group == "slow" && time.Now().Before(loaded)]
			})
			var seats int
			var copied, committed int64
			a.running.Go(func() {
				time.Sleep(22 * time.Second)
				before := a.offset(a.Source, "brief")
				time.Sleep(3 * time.Second)
				n, after := a.members(a.Destination, "brief"), a.offset(a.Destination, "brief")
				a.locked(func() {
					seats = n
					committed = before
					copied = after
				})
			})
			a.moveTo("new")
			a.locked(func() {
				require.Equal(a, 1, seats)
				require.Positive(a, committed)
				require.GreaterOrEqual(a, copied, committed, "offsets follow while the seats are vacant")
			})
		})
	})
}

func (a *audience) offset(c *world.Cluster, group string) int64 {
	fetched, _ := a.Admin(c).FetchOffsets(a.ctx, group) // an error gives 0
	return fetched["in"][0].At
}

func TestAnAttemptThatIsGivenUpLeavesNoSeats(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.joinAll()
		a.unnoticed(func() {
			a.Expect("switch --to new --max-pause 10ms", exitFailed, "Given up")
			time.Sleep(2 * time.Second)
			require.Zero(a, a.members(a.Destination, "static"))
			require.Empty(a, a.seatNotes(a.Destination))
			a.Expect("switch --to new --max-pause 10ms", exitFailed, "Given up")
			a.moveTo("new")
		})
	})
}

// seatNotes returns the keys of a ledger's notes about seats.
func (a *audience) seatNotes(c *world.Cluster) map[string]bool { return a.notesOf(c, "seats") }

// notesOf returns the keys of the notes in a cluster's ledger whose subject begins with a word.
func (a *audience) notesOf(c *world.Cluster, subject string) map[string]bool {
	cl := a.Connect("auditor", c.Addr(0), kgo.ConsumeTopics(ledger.Topic))
	keys := map[string]bool{}
	defer cl.Close()
	for end := time.Now().Add(time.Second); time.Now().Before(end); {
		for r := range cl.PollFetches(a.ctx).RecordsAll() {
			delete(keys, string(r.Key))
			if r.Value != nil && strings.HasPrefix(string(r.Key), "n//"+subject) {
				keys[string(r.Key)] = true
			}
		}
	}
	return keys
}

func TestTheNotesOfSeatsEndWithTheirMembers(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.join("stays", "a")
		leaver := a.join("leaves", "a")
		a.unnoticed(func() { a.moveTo("new") })
		require.Len(a, a.seatNotes(a.Destination), 2)
		leaver.Close()
		require.Zero(a, a.members(a.Destination, "leaves"))
		time.Sleep(2 * time.Minute)
		require.Len(a, a.seatNotes(a.Destination), 1)
	})
}

// killDriver begins a switch at the old site, and calls kill when the seats are made.
func (a *audience) killDriver(kill func()) {
	reached := make(chan struct{})
	defer a.at("prepared", func() { close(reached); time.Sleep(time.Second) })()
	a.running.Go(func() {
		a.Shell(a.ctx, a.Net.Host("clients", "operator"), a.Nodes()[1].Dir, "lockstep switch --to new")
	})
	<-reached
	require.Equal(a, 2, a.members(a.Destination, "static"))
	kill()
}

func TestADeadDriversSeatsHinderNoSwitch(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.joinAll()
		a.unnoticed(func() {
			a.killDriver(func() { a.Kill(1) })
			a.Serve(1)
			a.moveTo("new")
		})
	})
}

func TestADeadDriversSeatsHinderNoFailover(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		for _, name := range []string{"a", "b"} {
			a.join("static", name, kgo.InstanceID(name), kgo.SessionTimeout(4*time.Minute))
			a.join("dynamic", name, kgo.SessionTimeout(4*time.Minute), kgo.RebalanceTimeout(4*time.Minute))
		}
		time.Sleep(20 * time.Second)
		a.killDriver(func() { a.Source.Down(); a.running.Go(func() { a.Kill(1) }) })
		require.Equal(a, 2, a.members(a.Destination, "dynamic"))
		require.NotContains(a, a.ExpectEventually("switch --to new --lost", 0, "Switched"), "not carried over")
		a.unnoticed(func() {})
		require.Equal(a, 2, a.members(a.Destination, "dynamic"))
	})
}

func TestW43ALateCopyOverwritesNoCommit(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		a.join("g", "a", kgo.AutoCommitInterval(100*time.Millisecond))
		var late atomic.Pointer[kmsg.OffsetCommitRequest]
		a.Destination.ControlKey(kmsg.OffsetCommit.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
			q := r.(*kmsg.OffsetCommitRequest)
			return nil, kerr.NetworkException, q.Group == "g" && q.MemberID != "" && late.CompareAndSwap(nil, q)
		})
		a.unnoticed(func() {
			defer a.at("prepared", func() { time.Sleep(2 * time.Second) })()
			a.moveTo("new")
		})
		require.NotNil(a, late.Load())
		require.ErrorIs(a, a.send(a.Destination.Addr(0), late.Load()), kerr.UnknownMemberID)
	})
}

func TestAPauseThatRunsOutEvictsNobody(t *testing.T) {
	withAudience(t, estate.WithWaves(), func(a *audience) {
		member := a.join("g", "a")
		var loading atomic.Bool
		a.onSeats(func(*kmsg.JoinGroupRequest) *kerr.Error {
			return map[bool]*kerr.Error{true: kerr.CoordinatorLoadInProgress}[loading.Load()]
		})
		noticed := a.through(func() {
			defer a.at("prepared", func() { loading.Store(true); member.ForceRebalance(); time.Sleep(time.Second) })()
			a.Expect("switch --to new", exitFailed, "Given up.*--max-pause")
		})
		require.NotContains(a, noticed, "lost")
	})
}
