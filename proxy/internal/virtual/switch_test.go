package virtual

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// fakeSwitch is a switch that has stopped all partitions in its first state.
type fakeSwitch struct {
	state       epoch.Switch
	provisional bool
	complete    bool
}

func (f fakeSwitch) ClientLocation(string) ledger.ClientLocation {
	return ledger.Switch{Switch: f.state}.ClientLocation()
}
func (f fakeSwitch) WritesBlocked(*ledger.Partition) bool { return !f.state.Writable(1) }
func (fakeSwitch) MarkAwaited(*ledger.Partition)          {}

func (f fakeSwitch) ReadersMustWait(*ledger.Partition) bool { return f.provisional }

func (f fakeSwitch) CopyComplete(*ledger.Partition) bool { return f.complete }

func (b *bench) switchIs(side epoch.Side, step epoch.SwitchStep) {
	b.h.switches = fakeSwitch{state: epoch.Switch{Seq: 1, Side: side, Step: step}}
}

func sequenced(t *testing.T, producer int64, first uint32) protocol.Batch {
	return proxytest.Sequenced(proxytest.Dense(t, 0, 1, 5), producer, first)
}

func TestHeldPartitionTakesNoWritesW8(t *testing.T) {
	for name, row := range map[string]struct {
		side           epoch.Side
		step           epoch.SwitchStep
		produce, admin int16
		wait           time.Duration // in simulated time
	}{
		"arriving": {epoch.SideSource, epoch.SwitchHeld, retryLater, kerr.RequestTimedOut.Code, switchWait},
		"leaving":  {epoch.SideDestination, epoch.SwitchFenced, retryLater, kerr.RequestTimedOut.Code, 0},
		"left":     {epoch.SideSource, epoch.SwitchSettled, kerr.PolicyViolation.Code, kerr.PolicyViolation.Code, 0},
	} {
		b, h := stoppedBench(t)
		b.switchIs(row.side, row.step)
		end, began := h.Part.End(), b.now
		require.Equal(t, row.produce, produceOne(b, sequenced(t, 7, 0)).ErrorCode, name)
		require.Equal(t, row.wait, b.now.Sub(began), name)
		require.Equal(t, end, h.Part.End(), name)
		require.Equal(t, row.admin, deleteOne(b, 5).ErrorCode, name)
		code, _ := b.h.requireFailedOver("m", "deleting it")
		require.Equal(t, row.admin, code, name)
	}
}

// The client has moved, and this instance reads first the decision and then the failover.
func TestLaggingViewRefusesNoMovedClientW12(t *testing.T) {
	b, h := chainBench(t)
	b.switchIs(epoch.SideSource, epoch.SwitchFenced)
	polls, read := 0, b.now
	b.onWait = func() {
		ctx, cancel := context.WithTimeout(t.Context(), proxytest.WaitLimit)
		defer cancel()
		require.NoError(t, b.h.DrainWrites(ctx), "a write that waits holds up no acknowledgement")
		polls++
		switch polls {
		case 3:
			read = b.now
			b.switchIs(epoch.SideDestination, epoch.SwitchSettled)
		case 6:
			h.FailOverLegacy(0, 100)
			h.Publish(b.Destination)
		}
		b.View.ReadAt = read
	}
	a := produceOne(b, sequenced(t, 7, 4))
	require.Zero(t, a.ErrorCode)
	require.EqualValues(t, 12, a.BaseOffset)

	b, _ = chainBench(t)
	b.switchIs(epoch.SideDestination, epoch.SwitchSettled)
	require.Equal(t, kerr.PolicyViolation.Code, produceOne(b, sequenced(t, 7, 4)).ErrorCode, "the partition really is mirrored")
}

func TestAWriteWithoutAcksWaitsForALateFailover(t *testing.T) {
	for late, written := range map[time.Duration]bool{20 * time.Second: true, 2 * failoverWait: false} {
		b, h := stoppedBench(t)
		b.switchIs(epoch.SideSource, epoch.SwitchHeld)
		end, began := h.Part.End(), b.now
		b.onWait = func() {
			if b.now.Sub(began) >= late {
				b.switchIs(epoch.SideDestination, epoch.SwitchSettled)
			}
		}
		r := b.run(proxytest.ProduceReq(0, map[string][]byte{"m": proxytest.Dense(t, 0, 1, 5)}))
		require.Equal(t, written, h.Part.End() > end)
		require.Equal(t, written, r.closed != FaultAcks0Refused)
	}
}

func TestNoBatchOvertakesARefusedOneW8(t *testing.T) {
	for _, next := range []uint32{1<<31 - 1, 0, 1} {
		b, h := stoppedBench(t)
		b.switchIs(epoch.SideDestination, epoch.SwitchFenced)
		require.Equal(t, retryLater, produceOne(b, sequenced(t, 7, 1<<31-1)).ErrorCode)
		require.Equal(t, retryLater, produceOne(b, sequenced(t, 7, 0)).ErrorCode)
		b.switchIs(epoch.SideDestination, epoch.SwitchSettled)
		end := h.Part.End()
		r := b.run(proxytest.ProduceReq(-1, map[string][]byte{"m": sequenced(t, 7, next)}))
		require.Equal(t, next <= 1, r.closed == FaultViewStale)
		require.Equal(t, next <= 1, h.Part.End() == end)
	}
}

func TestProvisionalRecordsAreNotShownW15(t *testing.T) {
	b, h := chainBench(t)
	fetch := func() kmsg.FetchResponseTopicPartition {
		q := proxytest.FetchOne(12, "m", [16]byte{}, 12, 1000)
		q.MaxWaitMillis, q.MinBytes = 500, 1
		return respond[*kmsg.FetchResponse](b, q).Topics[0].Partitions[0]
	}
	b.onWait = func() {
		b.onWait = nil
		h.Append(2, 0)
		h.FailOverLegacy(0, 100)
		h.Publish(b.Destination)
		b.h.switches = fakeSwitch{state: epoch.Switch{Seq: 1, Step: epoch.SwitchHeld}, provisional: true}
	}
	for _, when := range []string{"during a long poll", "before the request"} {
		p := fetch()
		require.Equal(t, retryLater, p.ErrorCode, when)
		require.Empty(t, p.RecordBatches, when)
		require.EqualValues(t, -1, p.HighWatermark, when)
	}
	require.Equal(t, retryLater, offsetsOf(b, 7, protocol.TimestampLatest).ErrorCode)
	require.Equal(t, retryLater, epochEnd(b, 4, 7, -1).ErrorCode)

	b.onWait = func() { b.switchIs(epoch.SideDestination, epoch.SwitchSettled) }
	require.EqualValues(t, 14, produceOne(b, sequenced(t, 7, 0)).BaseOffset, "a write still waits for the decision")
	require.NotEmpty(t, fetch().RecordBatches)
}

type oneStop struct {
	movesView
	stop *producers.FailoverState
}

func (o oneStop) FailoverProducers(*ledger.PartitionState) *producers.FailoverState { return o.stop }

// A producer of this cluster gets a new id for each stay, even if it did not write here while it was away.
func TestEachStayHasItsOwnProducerIDW16(t *testing.T) {
	b, _ := stoppedBench(t)
	b.switchIs(epoch.SideDestination, epoch.SwitchSettled)
	home := producers.TagOf("here")
	ids := map[int64]bool{home.TagID(7): true}
	b.Broker.DuplicateOffset = func(got protocol.Batch) int64 { ids[got.ProducerID()] = true; return -1 }
	for stay := range int16(100) {
		b.h.moves = oneStop{stop: &producers.FailoverState{Cluster: home, Generation: 3 * stay}}
		for first := range uint32(2) {
			require.Zero(t, produceOne(b, sequenced(t, home.TagID(7), first)).ErrorCode)
		}
	}
	require.Len(t, ids, 101)
}

func TestLogEndAboveTheHighWatermarkW7(t *testing.T) {
	b, h := stoppedBench(t)
	h.Write(2, -1, false)
	hw := h.Part.End()
	h.Write(3, -1, false)
	h.Part.HW = hw
	for replica, want := range map[int32]int64{-1: 14, -2: 17} {
		q := askOffset(7, protocol.TimestampLatest)
		q.ReplicaID, q.IsolationLevel = replica, 0
		require.Equal(t, want, respond[*kmsg.ListOffsetsResponse](b, q).Topics[0].Partitions[0].Offset)
	}
}

func TestOnlyTheFrontFinishesItsWritesAtTheFenceW7(t *testing.T) {
	for _, row := range []struct {
		front string
		side  epoch.Side
		step  epoch.SwitchStep
		code  int16
	}{
		{"dc1", epoch.SideDestination, epoch.SwitchFenced, 0},
		{"dc2", epoch.SideDestination, epoch.SwitchFenced, retryLater},
		{"", epoch.SideDestination, epoch.SwitchFenced, retryLater},
		{"dc1", epoch.SideDestination, epoch.SwitchHeld, retryLater},
		{"dc1", epoch.SideSource, epoch.SwitchFenced, retryLater},
	} {
		b, _ := stoppedBench(t)
		b.View.Partition("m", 0).Record.Mirror, b.front = "dc1", row.front
		b.switchIs(row.side, row.step)
		require.Equal(t, row.code, produceOne(b, sequenced(t, 7, 0)).ErrorCode, row)
	}
}

// A failover does not wait for a partition that has not begun, so its clients may arrive before the partition's failover.
func TestAFailoverThatIsStillDueRefusesNoMovedClientW12(t *testing.T) {
	b, _ := chainBench(t)
	b.switchIs(epoch.SideDestination, epoch.SwitchSettled)
	p := b.View.Partition("m", 0)
	p.Record.State = epoch.StateLogAlignment
	p.Command = &ledger.Command{Seq: p.Record.CommandSeq + 1, Desired: epoch.StateStopped, By: ledger.SwitchOrigin(1)}
	require.Equal(t, retryLater, produceOne(b, sequenced(t, 7, 4)).ErrorCode)
}

func TestEpochsEndBeforeTheFailoverOfAPlannedSwitchAsAfterIt(t *testing.T) {
	b, h := chainBench(t)
	pointed := epoch.Switch{Seq: 3, Side: epoch.SideDestination}
	b.onWait = func() { b.h.switches = fakeSwitch{state: pointed, complete: true} }
	b.onWait()
	p := b.View.Partition("m", 0)
	p.Command = &ledger.Command{By: ledger.PreparedOrigin(1, false)}
	p.Checkpoint = &ledger.Checkpoint{Lineage: p.Record.Lineage, Gen: h.Gen(), V: 12, P: h.Part.End() - 1, Position: 12}
	require.Equal(t, kerr.UnknownLeaderEpoch.Code, epochEnd(b, 4, 8, -1).ErrorCode, "the log has gone on from that checkpoint")
	p.Checkpoint.P++
	ends := func() (all []kmsg.OffsetForLeaderEpochResponseTopicPartition) {
		for asked := range int32(10) { // the last two have no records
			all = append(all, epochEnd(b, 4, asked, -1))
		}
		return all
	}
	b.h.switches = fakeSwitch{state: pointed} // the view has only just read the decision
	before := ends()
	b.h.switches = nil
	h.FailOver(0, 0)
	h.Publish(b.Destination)
	require.Equal(t, ends(), before)
}
