package ownership

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// onCluster runs a test in virtual time, unless it is aimed at a real cluster.
func onCluster(t *testing.T, f func(testing.TB)) {
	t.Helper()
	bubble.TestUnless(t, os.Getenv("LOCKSTEP_TEST_BOOTSTRAP") != "", f)
}

// ownerCluster is kfake, or what LOCKSTEP_TEST_BOOTSTRAP names.
func ownerCluster(t testing.TB) []string {
	t.Helper()
	before := goleak.IgnoreCurrent()
	t.Cleanup(func() { leaktest.None(t, before) })
	var seed []string
	if b := os.Getenv("LOCKSTEP_TEST_BOOTSTRAP"); b != "" {
		seed = strings.Split(b, ",")
	} else {
		fake := fakekafka.Start(t, kfake.NumBrokers(3), kfake.BrokerConfigs(map[string]string{
			"group.min.session.timeout.ms": "1000", "group.initial.rebalance.delay.ms": "0",
		}))
		seed = fake.ListenAddrs()
	}
	cl, err := kgo.NewClient(fakekafka.Options(t, seed)...)
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(cl), 0))
	return seed
}

// ownerSession is the shortest that a stock broker takes.
const ownerSession = 6 * time.Second

type ownerRun struct {
	*GroupMember
	stop func() error

	mu       sync.Mutex
	released []int32
	valve    relay.Relay
}

func startOwner(t testing.TB, seed []string, group string, o MemberOptions) *ownerRun {
	t.Helper()
	r := &ownerRun{valve: relay.Relay{Via: fakekafka.Dial(t)}}
	o.Client = []kgo.Opt{kgo.SeedBrokers(seed...), kgo.Dialer(r.valve.Dial)}
	o.Logger = slog.New(slog.DiscardHandler)
	o.SessionTimeout = cmp.Or(o.SessionTimeout, ownerSession)
	o.group = group
	inner := o.Release
	o.Release = func(ctx context.Context, ps []int32) {
		if inner != nil {
			inner(ctx, ps)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.released = append(r.released, ps...)
	}
	w, err := NewGroupMember(o)
	require.NoError(t, err)
	r.GroupMember = w
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- w.Run(ctx) }()
	r.stop = sync.OnceValue(func() error { cancel(); return <-done })
	t.Cleanup(func() { _ = r.stop() })
	return r
}

func (r *ownerRun) given() []int32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.released)
}

// until waits for owned partitions to be as wanted, by Changes alone.
func (r *ownerRun) until(t testing.TB, ok func(owned []int32) bool) {
	t.Helper()
	limit := time.After(time.Minute)
	for {
		ch := r.Changes()
		if ok(r.Owned()) {
			return
		}
		select {
		case <-ch:
		case <-limit:
			require.FailNow(t, "did not come about", "owned: %v", r.Owned())
		}
	}
}

func count(n int) func([]int32) bool { return func(o []int32) bool { return len(o) == n } }

// Two instances share the partitions; what moves is released first, by the one
// that has it, before the other gets it.
func TestOwnersShare(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		var second atomic.Pointer[ownerRun]
		var early atomic.Int32
		a := startOwner(t, seed, "share", MemberOptions{Release: func(_ context.Context, ps []int32) {
			b := second.Load()
			if b == nil {
				return // it has only just begun to join
			}
			for _, n := range b.Owned() {
				if slices.Contains(ps, n) {
					early.Add(1)
				}
			}
		}})
		a.until(t, count(ledger.Partitions))
		require.True(t, a.Healthy())
		b := startOwner(t, seed, "share", MemberOptions{})
		second.Store(b)
		b.until(t, count(ledger.Partitions/2))
		a.until(t, count(ledger.Partitions/2))
		require.Len(t, a.given(), ledger.Partitions/2)
		require.Zero(t, early.Load(), "the other one had them before they were released")
		require.ElementsMatch(t, a.given(), b.Owned())

		require.NoError(t, a.stop())
		require.Empty(t, a.Owned())
		require.Len(t, a.given(), ledger.Partitions, "all that was left was released at the end")
		b.until(t, count(ledger.Partitions))
		require.Empty(t, b.given())
	})
}

// M20: cut off from the group, an owner stops by itself before the group can
// give its partitions away, and nothing is released.
func TestOwnerCutOff(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		a := startOwner(t, seed, "cut", MemberOptions{})
		a.until(t, count(ledger.Partitions))
		b := startOwner(t, seed, "cut", MemberOptions{})
		b.until(t, count(ledger.Partitions/2))
		a.until(t, count(ledger.Partitions/2))
		before := len(a.given())
		a.valve.SetDown(true)
		gone := make(chan time.Time, 1)
		go func() {
			for ch := a.Changes(); len(a.Owned()) > 0; ch = a.Changes() {
				<-ch
			}
			gone <- time.Now()
		}()
		b.until(t, count(ledger.Partitions))
		taken := time.Now()
		require.True(t, (<-gone).Before(taken), "the old owner stopped before the new one began")
		require.False(t, a.Healthy())
		require.Len(t, a.given(), before)
		a.valve.SetDown(false)
		a.until(t, count(ledger.Partitions/2))
		b.until(t, count(ledger.Partitions/2))
	})
}

func TestOwnerIsConfirmedAsSoonAsItsCoordinatorWakes(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		fake := fakekafka.Start(t, kfake.NumBrokers(1))
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakekafka.ClientAt(t, fake.ListenAddrs())), 0))
		var wakes atomic.Int64
		fake.ControlKey(int16(kmsg.Heartbeat), func(kmsg.Request) (kmsg.Response, error, bool) {
			fake.SleepControl(func() { time.Sleep(time.Until(time.Unix(0, wakes.Load()))) })
			return nil, nil, false
		})
		a := startOwner(t, fake.ListenAddrs(), "frozen", MemberOptions{SessionTimeout: 20 * time.Second})
		a.until(t, count(ledger.Partitions))
		for frozen := 6100 * time.Millisecond; frozen < 14*time.Second; frozen += time.Second {
			wakes.Store(time.Now().Add(frozen).UnixNano())
			time.Sleep(frozen - time.Millisecond)
			before := a.Deadline()
			time.Sleep(time.Second)
			require.True(t, a.Deadline().After(before), "frozen for %v", frozen)
			time.Sleep(10 * time.Second)
		}
	})
}

// A fenced partition comes back only by a heartbeat sent after the fence.
func TestOwnerFenced(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		a := startOwner(t, seed, "fence", MemberOptions{})
		a.until(t, count(ledger.Partitions))
		ch := a.Changes()
		a.Fenced(7)
		<-ch
		a.until(t, count(ledger.Partitions))
		require.True(t, a.Healthy())
	})
}

// Two instances with one instance.id: the older one ends with an error that
// says so.
func TestOwnerSameInstanceID(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		a := startOwner(t, seed, "static", MemberOptions{InstanceID: "one"})
		a.until(t, count(ledger.Partitions))
		b := startOwner(t, seed, "static", MemberOptions{InstanceID: "one"})
		b.until(t, count(ledger.Partitions))
		// They are of one age and take turns for a while; of two, the older one gives up at once.
		<-a.fatalCh
		require.ErrorContains(t, a.stop(), `instance.id "one"`)
		b.until(t, count(ledger.Partitions))
		require.Nil(t, b.fatal)
	})
}

// A join that was given up gets its response after the one sent for it, or after the process that sent it was killed: then the coordinator
// says that another member has our instance.id, and there is none. It is joined again.
func TestOwnerReplacedByItself(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		a := startOwner(t, seed, "ghost", MemberOptions{InstanceID: "one"})
		a.until(t, count(ledger.Partitions))
		for range maxReplaced { // no more than that
			cl, err := kgo.NewClient(kgo.SeedBrokers(seed...), kgo.Dialer(fakekafka.Dial(t)),
				kgo.ConsumerGroup("ghost"), kgo.ConsumeTopics(ledger.Topic), kgo.InstanceID("one"),
				kgo.Balancers(kgo.CooperativeStickyBalancer()), kgo.SessionTimeout(ownerSession))
			require.NoError(t, err)
			changed := a.Changes()
			require.Eventually(t, func() bool { _, gen := cl.GroupMetadata(); return gen >= 0 }, 30*time.Second, time.Millisecond)
			cl.Close() // a static member says nothing at its end
			<-changed
			a.until(t, count(ledger.Partitions))
		}
		require.Nil(t, a.fatal)
	})
}

// A static member that ends in order leaves the group: nobody waits for its
// session.
func TestOwnerStaticLeaves(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		a := startOwner(t, seed, "leaves", MemberOptions{InstanceID: "one", SessionTimeout: 5 * time.Minute})
		require.Eventually(t, func() bool { return len(a.assignedPartitions()) == ledger.Partitions }, time.Minute, 10*time.Millisecond)
		require.NoError(t, a.stop())
		b := startOwner(t, seed, "leaves", MemberOptions{InstanceID: "two"})
		b.until(t, count(ledger.Partitions))
	})
}

// A static member that ends for another one of its id releases what it has; the
// other one gets it without a rebalance.
func TestOwnerStaticRestart(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		a := startOwner(t, seed, "restart", MemberOptions{InstanceID: "one"})
		a.until(t, count(ledger.Partitions))
		a.Stay()
		require.NoError(t, a.stop())
		require.Len(t, a.given(), ledger.Partitions)
		b := startOwner(t, seed, "restart", MemberOptions{InstanceID: "one"})
		b.until(t, count(ledger.Partitions))
	})
}

// The cluster is gone: Run still ends, soon.
func TestOwnerEndsWithoutCluster(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		seed := ownerCluster(t)
		a := startOwner(t, seed, "gone", MemberOptions{})
		a.until(t, count(ledger.Partitions))
		a.valve.SetDown(true)
		begun := time.Now()
		require.NoError(t, a.stop())
		t.Logf("ended after %v", time.Since(begun))
		require.Empty(t, a.Owned())
	})
}

// Between the moment that an owner's time is over and the moment that this is
// noticed somebody may ask, give up everything, and wait for the next change:
// that the group has confirmed it after all.
func TestOwnerConfirmedAfterItsTime(t *testing.T) {
	w, err := NewGroupMember(MemberOptions{})
	require.NoError(t, err)
	w.mu.Lock()
	w.assigned[7] = true
	w.confirm(time.Now())
	w.notifyIfChanged()
	w.mu.Unlock()
	require.Equal(t, []int32{7}, w.Owned())
	w.mu.Lock()
	w.confirmed = time.Now().Add(-time.Minute)
	w.mu.Unlock()
	changed := w.Changes()
	if w.Owned() != nil {
		t.Fatal("owned after its time")
	}
	select { // as a caller does that took it first
	case <-changed:
		changed = w.Changes()
	default:
	}
	w.mu.Lock()
	w.confirm(time.Now())
	w.notifyIfChanged()
	w.mu.Unlock()
	select {
	case <-changed:
	default:
		t.Fatal("nobody learns that it is an owner again")
	}
}

func TestOwnerRefusesShortSessions(t *testing.T) {
	_, err := NewGroupMember(MemberOptions{SessionTimeout: time.Millisecond})
	require.ErrorContains(t, err, "instance.session_timeout")
}

// What is fenced while it goes to another instance may be confirmed during the
// release of the others: it must not be acquired then, nor later.
func TestHandsOverWhatIsFenced(t *testing.T) {
	var w *GroupMember
	released := false
	w, err := NewGroupMember(MemberOptions{Release: func(_ context.Context, ps []int32) {
		released = true
		require.Equal(t, []int32{1}, ps)
		require.True(t, w.HandsOver(1))
		require.True(t, w.HandsOver(2))
		require.False(t, w.HandsOver(3))
	}})
	require.NoError(t, err)
	w.assign([]int32{1, 2, 3})
	w.confirmed = time.Now()
	w.Fenced(2)
	w.revoke(t.Context(), []int32{1, 2})
	require.True(t, released)
	require.False(t, w.HandsOver(1) || w.HandsOver(2))
}
