package groups

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func stoppedLog(t testing.TB) *epoch.Log {
	l, err := groupLog(t, epoch.Entry{Epoch: 0, Start: 0}).OpenNative(1000, 1001, 0, 1000)
	require.NoError(t, err)
	return l
}

// stop stops the input at offset 1000 and returns its report.
func (r *groupRig) stop() *groupreport.Report {
	l := stoppedLog(r.t)
	x := &lastSyncRequest{bounds: map[partkey.Key]Bounds{input: FinalBounds(l)}, done: make(chan error, 1)}
	r.s.waiting = append(r.s.waiting, x)
	r.reach[input] = CopyProgress{State: FailingOver, FailoverID: 1}
	r.s.runLastSyncs(r.t.Context())
	require.NoError(r.t, <-x.done)
	r.reach[input] = CopyProgress{State: FailedOver, FailoverID: 1}
	r.looks[input] = PartitionView{FailedOverBounds(l, 1000), Stopped}
	return groupreport.Read(r, "in", 0)
}

func (r *groupRig) request(seq int64, force bool) {
	r.put(groupreport.RequestNote.New("in", groupreport.Request{Seq: seq, Until: r.clock.Add(time.Minute), Force: force}))
}

// The source's log ends where the copy's does, because a failback has hidden the output of the group's last commit.
func TestR9OutputThatAFailbackHasHiddenIsStillMissing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.stop()
		r.reach[output] = CopyProgress{State: FailedOver, FailoverID: 1}
		r.restart()
		r.s.o.FailedBack = func(context.Context) (func(partkey.Key) bool, error) {
			return func(k partkey.Key) bool { return k == output }, nil
		}
		r.commit(r.a, "g", "in", 0, 20, 0)
		r.request(1, false)
		r.after(time.Second, 10)
		r.request(2, true)
		r.after(time.Second, 20)
	})
}

func TestR9OutputArrivesAfterTheFailover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		require.True(t, r.stop().Waiting)
		r.after(time.Second, 10)
		r.reach[output] = CopyProgress{Copied: 1}
		r.after(time.Second, 20)
		require.Empty(t, groupreport.Read(r, "in", 0).Behind)
	})
}

// The way back would otherwise take the original for a client's own, and bring it back after a deletion.
func TestAnOffsetThatArrivesAfterTheFailoverIsACopy(t *testing.T) {
	for name, restart := range map[string]bool{"the same owner": false, "another owner": true} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newPipeline(t)
				r.commit(r.a, "new", "in", 0, 3, 0)
				r.restart() // so nobody has seen the group move
				refused := map[string]int16{"new": kerr.UnknownMemberID.Code}
				r.refuse(refused)
				r.stop()
				require.False(t, groupreport.ReadCopies(r, "in", 0).Has("new"))
				if restart {
					r.restart()
				}
				clear(refused)
				r.after(time.Second, 10)
				copies := groupreport.ReadCopies(r, "in", 0)
				require.EqualValues(t, 3, copies.AtFailover("new", stoppedLog(t)))
				require.EqualValues(t, 10, copies.AtFailover("g", stoppedLog(t)))
			})
		})
	}
}

func TestR9OutputLeftOutByTheFailover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		r.reach[output] = CopyProgress{State: FailedOver, FailoverID: 1}
		r.stop()
		r.after(time.Hour, 10)
		require.False(t, groupreport.Read(r, "in", 0).Waiting)
		r.request(1, false)
		r.after(time.Second, 10)
		r.request(2, true)
		r.after(time.Hour, 10) // the request has expired
		r.restart()
		r.request(3, true)
		r.after(time.Second, 20)
	})
}

// More is owed than a note holds: the report says so, and all of it is written in the end.
func TestOwedBeyondOneNote(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const groups = 300
		r := newPipeline(t)
		refused, metadata := map[string]int16{}, strings.Repeat("m", 4000)
		for i := range groups {
			name := fmt.Sprint("big", i)
			refused[name] = kerr.UnknownMemberID.Code
			require.NoError(t, r.a.CommitAllOffsets(t.Context(), name, kadm.Offsets{"in": {0: {Topic: "in", At: 5, Metadata: metadata}}}))
		}
		r.refuse(refused)
		rep := r.stop()
		require.Equal(t, groups, len(rep.Behind)+rep.Unlisted)
		require.Less(t, len(groupreport.ReportNote.Find(r, ledger.PartitionKey("in", 0)).Value), ledger.MaxNoteBytes)
		clear(refused)
		for range 3 {
			r.after(time.Second, 10)
		}
		for i := range groups {
			got, err := r.b.FetchOffsets(t.Context(), fmt.Sprint("big", i))
			require.NoError(t, err)
			require.EqualValues(t, 5, got["in"][0].At)
			require.Equal(t, metadata, got["in"][0].Metadata)
		}
		require.Zero(t, groupreport.Read(r, "in", 0).Unlisted)
	})
}

func TestReportOfAnEarlierFailover(t *testing.T) {
	first := stoppedLog(t)
	rep := &groupreport.Report{Failover: groupreport.FailoverOf(first)}
	require.True(t, rep.Describes(first))
	started, err := first.CutLive(1000, 1001, 0, 1)
	require.NoError(t, err)
	require.False(t, rep.Describes(started))
	second, err := started.OpenNative(1000, 1002, 0, 2000)
	require.NoError(t, err)
	require.False(t, rep.Describes(second))
}
