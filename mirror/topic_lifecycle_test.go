package mirror

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// lifeRig mirrors topic t, which has three partitions and one record. If deletions follow, it mirrors topic u too, because
// the loss of a source's only topic would be a disaster.
type lifeRig struct {
	*managed
	t           testing.TB
	all         []*managed
	src, dst    *kfake.Cluster
	there, here *kadm.Client
}

func newLifeRig(t testing.TB, instances int, deleteAfter time.Duration) *lifeRig {
	t.Helper()
	r := &lifeRig{t: t, src: fakeCluster(t, kfake.SeedTopics(3, "t")), dst: fakeCluster(t)}
	r.there, r.here = kadm.NewClient(fakeClient(t, r.src)), kadm.NewClient(fakeClient(t, r.dst))
	require.NoError(t, ledger.EnsureTopic(t.Context(), r.here, 0))
	r.write("old")
	selected := []string{"t"}
	if deleteAfter > 0 {
		_, err := r.there.CreateTopic(t.Context(), 1, 1, nil, "u")
		require.NoError(t, err)
		selected = append(selected, "u")
	}
	for range instances {
		r.managed = startManagedWith(t, r.src, r.dst, func(o *MirrorOptions) {
			o.DeleteAfter, o.Refresh = deleteAfter, 300*time.Millisecond
		}, selected...)
		r.all = append(r.all, r.managed)
	}
	r.until("the work is shared", func() bool {
		for _, x := range r.all {
			if len(x.m.owned.List()) != ledger.Partitions/instances {
				return false
			}
		}
		return true
	})
	r.mirrors(3, "old")
	r.until("the other topic", func() bool { return deleteAfter == 0 || r.state("u", 0) == epoch.StateMirroring })
	return r
}

// until waits as the proxy does after a client's change.
func (r *lifeRig) until(what string, done func() bool) {
	r.t.Helper()
	eventually(r.t, what, func() bool {
		for _, x := range r.all {
			x.view.NotifyTopicsChanged()
		}
		return done()
	})
}

func (r *lifeRig) write(value string) {
	r.t.Helper()
	require.NoError(r.t, fakeClient(r.t, r.src).ProduceSync(r.t.Context(), &kgo.Record{Topic: "t", Value: []byte(value)}).FirstErr())
}

func (r *lifeRig) are(partitions int32, state ledger.State) {
	r.t.Helper()
	r.until(string(state), func() bool {
		for p := range partitions {
			if r.state("t", p) != state {
				return false
			}
		}
		return r.view.Partition("t", partitions) == nil
	})
}

// mirrors waits until the source's present topic is here with its one record.
func (r *lifeRig) mirrors(partitions int32, value string) {
	r.t.Helper()
	r.until("a copy of the source's topic", func() bool {
		c := deletenote.CopyOf(r.view, "t")
		return c.Begun && c.Source == r.id(r.src) && c.Here == r.id(r.dst) && deletenote.Of(r.view, "t") == nil
	})
	r.are(partitions, epoch.StateMirroring)
	r.until("its record", func() bool {
		for _, x := range r.all {
			if e := x.view.Partition("t", 0); e != nil && e.Live.Tail().VEnd == 1 {
				return true
			}
		}
		return false
	})
	require.Equal(r.t, []string{value}, virtual(r.t, r.dst, r.view, "t", 0))
}

// id returns the id of topic t, or zero if the cluster lacks it.
func (r *lifeRig) id(c *kfake.Cluster) ledger.ID {
	if info := c.TopicInfo("t"); info != nil {
		return info.TopicID
	}
	return ledger.ID{}
}

func (r *lifeRig) command(partitions int32, desired ledger.State) {
	r.t.Helper()
	var cs []ledger.Command
	for p := range partitions {
		cs = append(cs, ledger.Command{
			Mirror:    "m",
			Topic:     "t",
			Partition: p,
			Desired:   desired,
			Seq:       time.Now().UnixMilli(),
			At:        time.Now(),
		})
	}
	require.NoError(r.t, r.writer.PutCommands(r.t.Context(), cs...))
}

func (r *lifeRig) failOver() {
	r.t.Helper()
	r.command(3, epoch.StateStopped)
	r.are(3, epoch.StateStopped)
}

func (r *lifeRig) remove(at *kadm.Client) {
	r.t.Helper()
	_, err := at.DeleteTopic(r.t.Context(), "t")
	require.NoError(r.t, err)
}

func (r *lifeRig) create(at *kadm.Client, partitions int32) {
	r.t.Helper()
	_, err := at.CreateTopic(r.t.Context(), partitions, 1, nil, "t")
	require.NoError(r.t, err)
}

func (r *lifeRig) grow(at *kadm.Client, partitions int) {
	r.t.Helper()
	grown, err := at.UpdatePartitions(r.t.Context(), partitions, "t")
	require.NoError(r.t, errors.Join(err, grown.Error()))
}

func (r *lifeRig) sync() {
	r.t.Helper()
	for _, x := range r.all {
		require.NoError(r.t, x.m.mirrors[0].topics.SyncNow(r.t.Context()))
	}
}

func (r *lifeRig) orphan(again bool) (f *deletenote.Deletion) {
	r.t.Helper()
	r.until("the deletion is noted", func() bool { f = deletenote.Orphan(r.view, "t"); return f != nil && f.Recreated == again })
	return f
}

func (r *lifeRig) ended(cause deletenote.Cause) {
	r.t.Helper()
	r.until("the topic has ended", func() bool {
		f := deletenote.Of(r.view, "t")
		return f != nil && f.Step == deletenote.Ended && !r.view.HasTopic("t")
	})
	require.Equal(r.t, cause, deletenote.Of(r.view, "t").Cause)
}

func TestFailedOverTopicNeedsNoSource(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 2, 0)
		r.failOver()
		r.src.Close()
		r.grow(r.here, 8)
		r.are(8, epoch.StateStopped)
		require.Equal(t, epoch.Adopt(nil, 0).Spans, r.view.Partition("t", 7).Log.Spans, "its offsets are the brokers'")

		r.remove(r.here)
		r.create(r.here, 1)
		r.ended(deletenote.Retired)
		r.until("the note of the source's configs has followed", func() bool { return confignote.TopicNote.Find(r.view, "t") == nil })
		for n := range r.view.EachNote {
			require.True(t, n.Subject == "fate" || (n.ID != "t" && !strings.HasPrefix(n.ID, "t/")), n.Key())
		}
		require.Nil(t, r.view.TopicConfigs("t"))
		require.NotZero(t, r.id(r.dst), "the new topic stays")
	})
}

func TestGrownTopicFailsBackWhenTheSourceHasGrown(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 1, 0)
		r.failOver()
		r.grow(r.here, 4)
		r.are(4, epoch.StateStopped)
		r.sync()
		r.until("the sync's result is in effect", func() bool { return !r.m.mirrors[0].needsReconcile() })
		r.command(4, epoch.StateMirroring)
		for p := range int32(4) {
			r.until("the refusal", func() bool { return r.view.Partition("t", p).Record.Error != "" })
			require.Contains(t, r.view.Partition("t", p).Record.Error, "add partitions on the source")
		}
		r.are(4, epoch.StateStopped)
		r.grow(r.there, 4)
		r.command(4, epoch.StateMirroring)
		r.are(4, epoch.StateMirroring)
	})
}

func TestTopicDeletedAfterFailoverStaysDeleted(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 1, 0)
		r.failOver()
		r.remove(r.here)
		r.ended(deletenote.Retired)
		r.sync()
		require.Zero(t, r.id(r.dst))
		rows, _ := r.m.Topics()
		require.Len(t, rows, 1)
		require.Equal(t, TopicExcluded, rows[0].State)
		require.Contains(t, rows[0].Text, "`lockstep failback --mirror m --topic t`")

		r.create(r.here, 3)
		r.sync()
		require.False(t, r.view.HasTopic("t"), "an empty topic of that name is not taken over")

		r.remove(r.here)
		r.command(3, epoch.StateMirroring)
		r.mirrors(3, "old")
	})
}

func TestCopyDeletedHereIsMirroredAgain(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 2, 0)
		was := deletenote.CopyOf(r.view, "t")
		r.remove(r.here)
		r.mirrors(3, "old")
		require.NotEqual(t, was.Here, r.id(r.dst))
		require.Equal(t, was.Source, r.view.TopicIDs("t").Shown)
		require.Greater(t, r.view.Partition("t", 0).Log.Shown(0), was.Epoch, "clients ignore an epoch that falls")

		r.src.Close()
		r.remove(r.here)
		r.command(3, epoch.StateStopped)
		r.ended(deletenote.Lost)
		require.True(t, deletenote.Of(r.view, "t").CopyMissing(r.view))
	})
}

func TestTopicDeletedOnTheSourceIsKeptUntilDropped(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 2, 0)
		r.remove(r.there)
		r.orphan(false)
		r.create(r.there, 2)
		r.write("new")
		f := r.orphan(true)
		r.sync()
		require.Equal(t, []string{"old"}, virtual(t, r.dst, r.view, "t", 0))

		var allowed atomic.Bool
		r.dst.ControlKey(int16(kmsg.DeleteTopics), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.dst.KeepControl()
			if allowed.Load() {
				return nil, nil, false
			}
			return &kmsg.DeleteTopicsResponse{
				Version: q.GetVersion(),
				Topics:  []kmsg.DeleteTopicsResponseTopic{{ErrorCode: kerr.TopicAuthorizationFailed.Code}},
			}, nil, true
		})
		err := deletenote.Drop(t.Context(), r.view, r.writer, *f)
		require.ErrorIs(t, err, deletenote.ErrKept)
		require.ErrorContains(t, err, "needs Delete")
		require.Equal(t, deletenote.Orphaned, r.orphan(true).Step, "the request is taken back")

		allowed.Store(true)
		require.NoError(t, deletenote.Drop(t.Context(), r.view, r.writer, *f))
		r.mirrors(2, "new")
	})
}

func TestKeptTopicIsNotTruncatedByAFailback(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 1, time.Hour)
		r.remove(r.there)
		r.create(r.there, 3)
		r.orphan(true)
		r.failOver()
		r.until("the warning ends", func() bool { return deletenote.Of(r.view, "t") == nil })
		r.order(ledger.FailoverOrder{DiscoverOnly: true, By: ledger.Origin{Verb: ledger.VerbFence}})
		r.command(3, epoch.StateMirroring)
		r.until("the refusal", func() bool { return r.view.Partition("t", 0).Record.Error != "" })
		require.Contains(t, r.view.Partition("t", 0).Record.Error, "--discard-local")
		require.Equal(t, []string{"old"}, virtual(t, r.dst, r.view, "t", 0))
	})
}

// An order that waited for such a topic held up the next switch behind its fence, for a minute.
func TestAnOrderDoesNotWaitForATopicThatIsGone(t *testing.T) {
	t.Parallel()
	for name, partitionsAfterwards := range map[string]int32{"deleted": 0, "created again with fewer partitions": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Test(t, func(t *bubble.T) {
				r := newLifeRig(t, 1, time.Millisecond)
				r.remove(r.there)
				r.until("the name is free", func() bool { return !r.view.HasTopic("t") && deletenote.Of(r.view, "t") == nil })
				var held atomic.Bool
				release := make(chan struct{})
				goOn := sync.OnceFunc(func() { close(release) })
				defer goOn()
				r.dst.ControlKey(int16(kmsg.DescribeConfigs), func(kmsg.Request) (kmsg.Response, error, bool) {
					r.dst.KeepControl()
					held.Store(true)
					r.dst.SleepControl(func() { <-release })
					return nil, nil, false
				})
				r.until("the sync is held", held.Load)
				r.create(r.there, 5)
				require.NoError(t, r.writer.PutNotes(t.Context(), ledger.FailoverOrderNote.New("o", ledger.FailoverOrder{
					Mirror:       "m",
					DiscoverOnly: true,
					At:           time.Now().UTC(),
				})))
				var a ledger.FailoverTopics
				r.until("the order has found the topic", func() bool {
					_, a = r.view.FailoverOrder("o", time.Now())
					return a.New["t"] == 5
				})
				r.remove(r.there)
				if partitionsAfterwards > 0 {
					r.create(r.there, partitionsAfterwards)
				}
				goOn()
				r.until("the answer", func() bool { _, a = r.view.FailoverOrder("o", time.Now()); return a.Done })
				require.Empty(t, a.Error)
				require.Empty(t, a.LeftOut)
				require.Equal(t, partitionsAfterwards > 0, r.view.HasTopic("t"))
			})
		})
	}
}

// order gives an order and waits for its result.
func (r *lifeRig) order(o ledger.FailoverOrder) {
	r.t.Helper()
	o.Mirror, o.At = "m", time.Now().UTC()
	require.NoError(r.t, r.writer.PutNotes(r.t.Context(), ledger.FailoverOrderNote.New("o", o)))
	var a ledger.FailoverTopics
	r.until("the answer", func() bool { _, a = r.view.FailoverOrder("o", time.Now()); return a.Done })
	require.Empty(r.t, a.Error)
}

func TestDeletionsFollow(t *testing.T) {
	t.Parallel()
	t.Run("after the delay", func(t *testing.T) {
		bubble.Test(t, func(t *bubble.T) {
			r := newLifeRig(t, 1, time.Millisecond)
			r.remove(r.there)
			r.until("nothing is left", func() bool {
				return r.id(r.dst).IsZero() && !r.view.HasTopic("t") && deletenote.Of(r.view, "t") == nil
			})
			r.create(r.there, 1)
			r.write("new")
			r.mirrors(1, "new")
		})
	})
	t.Run("at a fence", func(t *testing.T) {
		bubble.Test(t, func(t *bubble.T) {
			r := newLifeRig(t, 1, time.Hour)
			r.remove(r.there)
			r.create(r.there, 2)
			r.write("new")
			r.order(ledger.FailoverOrder{DiscoverOnly: true, By: ledger.Origin{Verb: ledger.VerbFence}})
			require.Equal(t, deletenote.Orphaned, deletenote.Orphan(r.view, "t").Step, "no client is known to have deleted it")
			witness := deletenote.TopicDeleteNote("t", deletenote.CopyOf(r.view, "t").Source, time.Now())
			require.NoError(t, r.writer.PutNotes(t.Context(), witness))
			r.order(ledger.FailoverOrder{DiscoverOnly: true, By: ledger.Origin{Verb: ledger.VerbSwitch}})
			require.Equal(t, deletenote.Orphaned, deletenote.Orphan(r.view, "t").Step, "a switch may still be refused")
			r.order(ledger.FailoverOrder{DiscoverOnly: true, By: ledger.Origin{Verb: ledger.VerbFence}})
			require.Equal(t, r.id(r.src), deletenote.CopyOf(r.view, "t").Source)
			r.mirrors(2, "new")
		})
	})
}

func TestTopicDeletedBeforeItsCopyBeganLeavesNothing(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 1, 0)
		r.end()
		r.remove(r.there)
		// The ledger as a sync leaves it when it has created the topic, and ends before any partition has started.
		x := startManaged(t, r.src, r.dst)
		eventually(t, "owned", func() bool { return len(x.m.owned.List()) == ledger.Partitions })
		for p := range int32(3) {
			next := x.view.Partition("t", p).Record.Next()
			next.State = epoch.StateLogAlignment
			next.Log = epoch.Log{}
			next.TopicID = ledger.ID{}
			require.NoError(t, x.m.owned.Put(t.Context(), next))
		}
		x.end()
		r.remove(r.here)
		r.create(r.here, 3)
		x = startManaged(t, r.src, r.dst, "t")
		eventually(t, "nothing is left", func() bool { return r.id(r.dst).IsZero() && x.view.Fresh() && !x.view.HasTopic("t") })
	})
}

func TestTopicDeletedAfterASwitchBarsItsName(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newLifeRig(t, 1, 0)
		r.failOver()
		require.NoError(t, r.writer.Propose(t.Context(), "m", ledger.Switch{Switch: epoch.Switch{Seq: 1, Side: epoch.SideDestination}}))
		r.remove(r.there)
		r.create(r.there, 1)
		r.remove(r.here)
		r.ended(deletenote.Retired)
		r.sync()
		r.sync()
		require.Zero(t, r.id(r.dst))
	})
}
