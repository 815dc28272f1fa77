package groups

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// These tests begin with the group "g" in step at offset 10 of "in".

func (r *groupRig) deleteGroup(adm *kadm.Client) {
	r.t.Helper()
	resp, err := adm.DeleteGroup(r.t.Context(), "g")
	require.NoError(r.t, err)
	require.NoError(r.t, resp.Err)
}

// member joins the group in a cluster, and returns a function that makes it leave.
func (r *groupRig) member(c *kfake.Cluster, adm *kadm.Client) (leave func()) {
	cl := fakeClient(r.t, c, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"), kgo.DisableAutoCommit())
	state := func(want string) {
		eventually(r.t, want, func() bool {
			gs, err := adm.DescribeGroups(r.t.Context(), "g")
			return err == nil && gs["g"].State == want
		})
	}
	state("Stable")
	return func() { cl.Close(); state("Empty") }
}

func TestSourceWinsAfterDeletion(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.deleteGroup(r.a)
		r.after(time.Second, -1)
		listed, err := r.b.ListGroups(t.Context())
		require.NoError(t, err)
		require.Empty(t, listed)
		r.after(time.Second, -1)
		require.Empty(t, r.s.plan.watched)
		require.Empty(t, groupreport.ReadCopies(r, "in", 0).Names)
		r.commit(r.a, "g", "in", 0, 2, 0)
		r.after(time.Second, 2)
	})
}

// A crash right after a commit must not make the copy look like a client's own offset.
func TestCopyIsNotedBeforeItIsCommitted(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		var noted []bool
		var mu sync.Mutex
		r.dst.ControlKey(int16(kmsg.OffsetCommit), func(kmsg.Request) (kmsg.Response, error, bool) {
			mu.Lock()
			defer mu.Unlock()
			noted = append(noted, groupreport.ReadCopies(r, "in", 0).Has("new"))
			return nil, nil, false
		})
		r.commit(r.a, "new", "in", 0, 3, 0)
		for range 3 {
			r.after(r.s.o.Interval, 10)
		}
		mu.Lock()
		defer mu.Unlock()
		require.Equal(t, []bool{true}, noted)
	})
}

func TestSourceWinsAfterAnAbsence(t *testing.T) {
	for name, x := range map[string]struct {
		meanwhile func(*groupRig)
		want      int64
	}{
		"set back":      {func(r *groupRig) { r.commit(r.a, "g", "in", 0, 4, 0) }, 4},
		"deleted":       {func(r *groupRig) { r.deleteGroup(r.a) }, -1},
		"set back here": {func(r *groupRig) { r.commit(r.b, "g", "in", 0, 4, 0) }, 10},
		"its offsets are deleted": {func(r *groupRig) {
			r.commit(r.a, "g", "out", 0, 1, 0)
			_, err := r.a.DeleteOffsets(r.t.Context(), "g", kadm.TopicsSet{"in": {0: {}}})
			require.NoError(r.t, err)
		}, -1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newPipeline(t)
				r.restart()
				x.meanwhile(r)
				r.after(time.Second, x.want)
				require.Empty(t, r.s.Troubles())
			})
		})
	}
}

func TestCommitAheadIsATrouble(t *testing.T) {
	for name, mend := range map[string]func(*groupRig) int64{
		"the source moves": func(r *groupRig) int64 { r.commit(r.a, "g", "in", 0, 20, 0); return 20 },
		"rewind": func(r *groupRig) int64 {
			r.put(groupreport.RequestNote.New("in", groupreport.Request{Seq: 1, Until: r.clock.Add(time.Minute), Rewind: true}))
			return 10
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newPipeline(t)
				r.commit(r.b, "g", "in", 0, 990, 0)
				for range 2 {
					r.after(time.Second, 990)
					troubles := r.s.Troubles()
					require.Len(t, troubles, 1)
					require.True(t, troubles[0].Blocks)
					require.Equal(t, `group "g" would skip 980 records of in-0`, troubles[0].Title)
					require.Equal(t, "lockstep groups sync --all --rewind --mirror m --group g", troubles[0].Command.String())
					require.Equal(t, "would skip 980 records", r.state("g", "in", 0).Error)
					r.restart()
				}
				r.after(time.Second, 990)
				want := mend(r)
				r.after(time.Second, want)
				r.after(time.Second, want)
				require.Empty(t, r.s.Troubles())
			})
		})
	}
}

func TestSkipAtTheFailover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.commit(r.a, "later", "in", 0, 10, 0)
		r.after(time.Second, 10)
		r.commit(r.b, "g", "in", 0, 990, 0)
		behind := r.stop().Behind
		require.Len(t, behind, 1)
		require.EqualValues(t, 980, behind[0].Skips)
		r.restart()
		r.commit(r.b, "later", "in", 0, 500, 0)
		r.request(1, true)
		r.after(time.Second, 990)
		r.put(groupreport.RequestNote.New("in", groupreport.Request{Seq: 2, Until: r.clock.Add(time.Minute), Rewind: true}))
		r.after(time.Second, 10)
		at, _ := r.here("later", "in", 0)
		require.EqualValues(t, 500, at, "what a group has read after the stop is not a skip")
	})
}

// The way back copies the offset that would skip within a second, long before an operator has read the advice.
func TestRewindIgnoresWhatTheWayBackHasCopied(t *testing.T) {
	for name, x := range map[string]struct {
		back bool
		want int64
	}{"the source mirrors from here": {true, 10}, "its own consumers have got there": {false, 990}} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newPipeline(t)
				r.commit(r.b, "g", "in", 0, 990, 0)
				r.stop()
				r.restart()
				r.s.o.MirroredBack = func(context.Context) (func(partkey.Key) bool, error) {
					return func(partkey.Key) bool { return x.back }, nil
				}
				r.commit(r.a, "g", "in", 0, 990, 0)
				r.commit(r.a, "never copied", "in", 0, 7, 0)
				r.request(1, false)
				r.after(time.Second, 990)
				require.Equal(t, x.back, len(groupreport.Read(r, "in", 0).Behind) == 1, "the report names the skip")
				at, _ := r.here("never copied", "in", 0)
				require.EqualValues(t, 7, at)
				r.put(groupreport.RequestNote.New("in", groupreport.Request{Seq: 2, Until: r.clock.Add(time.Minute), Rewind: true}))
				r.after(time.Second, x.want)
				r.request(3, false)
				r.after(time.Second, x.want)
				require.Empty(t, groupreport.Read(r, "in", 0).Behind)
			})
		})
	}
}

// The gates have let the group pass, because the ledger calls its offset a copy.
func TestSwitchSetsBackWhatWasNotNoticed(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.commit(r.b, "g", "in", 0, 990, 0)
		require.Empty(t, r.switchOver(10).Behind)
	})
}

func TestClientsOwnOffsetsStay(t *testing.T) {
	for name, x := range map[string]struct {
		before func(*groupRig)
		want   int64
	}{
		"committed here": {func(r *groupRig) { r.commit(r.b, "g", "in", 0, 50, 0); r.deleteGroup(r.a) }, 50},
		"members here": {func(r *groupRig) {
			defer r.member(r.dst, r.b)()
			r.deleteGroup(r.a)
			r.after(time.Second, 10)
		}, 10},
		"the source moved before the members here": {func(r *groupRig) {
			r.commit(r.b, "g", "in", 0, 50, 0)
			defer r.member(r.dst, r.b)()
			r.commit(r.a, "g", "in", 0, 20, 0)
			r.after(time.Second, 50)
			require.False(r.t, r.s.Troubles()[0].Blocks, "its consumers have moved")
			defer r.member(r.src, r.a)()
			r.after(time.Second, 50)
			require.True(r.t, r.s.Troubles()[0].Blocks)
		}, 50},
		"the topic is deleted on the source": {func(r *groupRig) {
			_, err := r.a.DeleteTopic(r.t.Context(), "in")
			require.NoError(r.t, err)
			r.deleteGroup(r.a)
		}, 10},
		"the source has another topic of that name": {func(r *groupRig) {
			r.bounds("in", 0, func(b *Bounds) { b.Replaced = true })
			r.commit(r.a, "g", "in", 0, 2, 0)
		}, 10},
		"deleted after the stop": {func(r *groupRig) {
			r.stop()
			r.deleteGroup(r.a)
			r.request(1, true)
		}, 10},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newPipeline(t)
				x.before(r)
				r.after(time.Second, x.want)
				r.after(time.Second, x.want)
				r.restart()
				r.after(time.Second, x.want)
			})
		})
	}
}

// Members that a switch has left behind keep the source's offsets from being written, until their sessions end.
func TestMembersHereDoNotShowThatAGroupHasMoved(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		member := fakeClient(t, r.dst, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"), kgo.DisableAutoCommit())
		eventually(t, "a member", func() bool {
			_, generation := member.GroupMetadata()
			return generation > 0
		})
		r.turn(time.Second)
		committed := r.clock
		r.commit(r.a, "g", "in", 0, 20, 0)
		for range 3 {
			require.False(t, r.turn(time.Second).After(committed))
		}
		require.Equal(t, HasMembers, r.state("g", "in", 0).Reason)
		require.Contains(t, r.s.SyncedUntil().Why, "active_here")

		require.NoError(t, member.CommitRecords(t.Context(), &kgo.Record{Topic: "in", Offset: 14}))
		for range 3 {
			r.turn(time.Second)
		}
		require.True(t, r.s.SyncedUntil().Safe.After(committed), "a group that commits here has moved")
	})
}

func TestGroupDeletedHereIsWrittenAgain(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		step := func() {
			r.clock = r.clock.Add(time.Second)
			before := r.s.contact.readUntil
			r.s.updateSafeTime(before, r.s.cycle(t.Context(), false))
		}
		step()
		require.False(t, r.s.SyncedUntil().Safe.IsZero())
		refused := map[string]int16{"g": kerr.GroupAuthorizationFailed.Code}
		r.refuse(refused)
		r.deleteGroup(r.b)
		step()
		require.Equal(t, DestinationDenied, r.state("g", "in", 0).Reason)
		require.EqualValues(t, -1, r.state("g", "in", 0).DestinationOffset)
		require.Zero(t, r.s.SyncedUntil().Safe, "no time bounds how far it goes back")
		clear(refused)
		step()
		at, _ := r.here("g", "in", 0)
		require.EqualValues(t, 10, at)
		require.Equal(t, Synced, r.state("g", "in", 0).Reason)
		require.False(t, r.s.SyncedUntil().Safe.IsZero())

		r.dst.Close()
		step()
		require.Equal(t, DestinationUnavailable, r.state("g", "in", 0).Reason)
	})
}

func TestFailoverCarriesADeletion(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		for _, mayDelete := range []bool{true, false} {
			r := newPipeline(t)
			if !mayDelete {
				r.dst.ControlKey(int16(kmsg.OffsetDelete), func(req kmsg.Request) (kmsg.Response, error, bool) {
					resp := req.ResponseKind().(*kmsg.OffsetDeleteResponse)
					resp.ErrorCode = kerr.GroupAuthorizationFailed.Code
					return resp, nil, true
				})
			}
			r.commit(r.a, "other", "in", 0, 7, 0)
			r.deleteGroup(r.a)
			require.Empty(t, r.switchOver(-1).Behind)
			r.after(time.Second, -1)
			copies := groupreport.ReadCopies(r, "in", 0)
			require.EqualValues(t, 7, copies.AtFailover("other", stoppedLog(t)))
			require.False(t, copies.Has("g"))
		}
	})
}

// The cluster that a failback mirrors into has the originals of the groups that were copied from it.
func TestFailbackCarriesADeletion(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, other := newGroupRig(t, 1, "in"), newGroupRig(t, 1, "in")
		other.reach = map[partkey.Key]CopyProgress{}
		other.commit(other.a, "g", "in", 0, 10, 0)
		other.switchOver(10) // only the last sync has seen the group
		r.commit(r.b, "g", "in", 0, 10, 0)
		r.commit(r.b, "never copied", "in", 0, 10, 0)
		start := func() {
			r.restart()
			r.s.o.SourceNotes = func(context.Context) (ledger.Notes, error) { return other, nil }
		}
		start()
		r.after(time.Second, -1)
		at, _ := r.here("never copied", "in", 0)
		require.EqualValues(t, 10, at)
		r.commit(r.b, "g", "in", 0, 30, 0) // now a group of this cluster's own
		start()
		r.after(time.Second, 30)
	})
}

// A switch, the way back and another switch may all fall between two cycles.
func TestSecondFailoverCarriesADeletionOfWhatWasCarriedBack(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "in")
		r.reach = map[partkey.Key]CopyProgress{}
		r.switchOver(-1)
		r.commit(r.b, "g", "in", 0, 5, 0)
		r.put(groupreport.CopiesNote.New(ledger.PartitionKey("in", 0), *groupreport.ReadCopies(r, "in", 0).With([]string{"g"})))
		r.switchOver(-1)
	})
}

// The source is lost right after a failback, before its groups were read again.
func TestOffsetsFromBeforeAFailoverDoNotComeBack(t *testing.T) {
	for name, seen := range map[string]bool{"a cycle has seen the failback": true, "none has": false} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newPipeline(t)
				mirrored := r.looks[input]
				r.stop()
				r.after(time.Second, 10)
				r.deleteGroup(r.b)
				r.src.Close()
				r.looks[input] = mirrored
				if seen {
					r.s.updatePartitions()
				}
				require.False(t, r.stop().AllRead)
				at, _ := r.here("g", "in", 0)
				require.EqualValues(t, -1, at)
			})
		})
	}
}

// A failback aligns its partitions one after the other, and the source's ledger may not be readable at first.
func TestLatePartitionCarriesADeletion(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, other := newGroupRig(t, 2, "in"), newGroupRig(t, 1, "in")
		other.reach = map[partkey.Key]CopyProgress{}
		other.commit(other.a, "g", "in", 0, 10, 0)
		other.switchOver(10)
		r.commit(r.b, "g", "in", 0, 10, 0)
		var away error
		r.s.o.SourceNotes = func(context.Context) (ledger.Notes, error) { return other, away }
		late := partkey.Of("in", 0)
		aligned := r.looks[late]
		r.looks[late] = PartitionView{Why: NotReady}
		r.after(time.Second, 10)
		r.looks[late], away = aligned, context.DeadlineExceeded
		r.after(time.Second, 10)
		away = nil
		r.after(loadCopiesPause, -1)
	})
}

func TestRequestGoesOnWithoutAnUnreadyPartition(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.looks[output] = PartitionView{Why: NotReady}
		r.after(time.Second, 10)
		for _, topic := range []string{"in", "out"} {
			r.put(groupreport.RequestNote.New(topic, groupreport.Request{Seq: 1, Until: r.clock.Add(time.Minute)}))
		}
		r.commit(r.a, "g", "in", 0, 20, 0)
		r.after(declineAfter*time.Second, 20)
		require.True(t, groupreport.Read(r, "in", 0).AllRead)
		declined := groupreport.Read(r, "out", 0)
		require.EqualValues(t, 1, declined.Request)
		require.False(t, declined.AllRead)
		require.Contains(t, declined.Warnings[0], "topic out")
	})
}

func TestHangingCoordinatorHoldsNoOtherGroup(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		other := "h"
		for r.dst.CoordinatorFor(other) == r.dst.CoordinatorFor("g") {
			other += "h"
		}
		r.commit(r.a, "g", "in", 0, 20, 0)
		r.commit(r.a, other, "in", 0, 20, 0)
		r.dst.ControlKey(int16(kmsg.OffsetFetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			r.dst.KeepControl()
			return nil, nil, req.(*kmsg.OffsetFetchRequest).Groups[0].Group == other // handled, without ever sending a response
		})
		behind := r.stop().Behind
		require.Len(t, behind, 1)
		require.Equal(t, other, behind[0].Group)
		require.True(t, behind[0].Pending)
		at, _ := r.here("g", "in", 0)
		require.EqualValues(t, 20, at)
	})
}

func TestOddNamesStayText(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const name = "a\n`lockstep stop`\x1b"
		r := newPipeline(t)
		r.commit(r.a, name, "in", 0, 10, 0)
		r.after(time.Second, 10)
		r.commit(r.b, name, "in", 0, 11, 0)
		r.after(time.Second, 10)
		trouble := r.s.Troubles()[0]
		require.Equal(t, `group "a\n\x60lockstep stop\x60\x1b" would skip 1 record of in-0`, trouble.Title)
		require.Equal(t, "lockstep groups sync --all --rewind --mirror m", trouble.Command.String())
	})
}
