package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// shape returns the batches of one small write of a producer, which is the n-th and begins at an offset.
type shape func(t testing.TB, n int, at int64) []protocol.Batch

func plainShape(change func(n int, b *rawBatch)) shape {
	return func(_ testing.TB, n int, at int64) []protocol.Batch {
		b := rawBatch{base: at, n: 1}
		change(n, &b)
		return []protocol.Batch{b.bytes()}
	}
}

func appendTimes(_ testing.TB, n int, at int64) []protocol.Batch {
	return []protocol.Batch{rawBatch{base: at, n: 1, logTime: true, maxTS: int64(1000 + n)}.bytes()}
}

func mixedCodecs(t testing.TB, n int, at int64) []protocol.Batch {
	codecs := []protocol.Codec{protocol.CodecNone, protocol.CodecLZ4, protocol.CodecZstd, protocol.CodecSnappy, protocol.CodecGzip}
	b, err := protocol.NewRecoder(protocol.DefaultMaxOut).MergeAs(codecs[n%len(codecs)], []protocol.Batch{rawBatch{base: at, n: 2}.bytes()})
	require.NoError(t, err)
	return []protocol.Batch{b}
}

// smallTransactions has a plain record now and then, so that the stamps differ in whether a transaction is open.
func smallTransactions(_ testing.TB, n int, at int64) []protocol.Batch {
	if n%3 == 2 {
		return []protocol.Batch{rawBatch{base: at, n: 1}.bytes()}
	}
	return []protocol.Batch{
		rawBatch{base: at, n: 1, pid: 7, txn: true}.bytes(), rawBatch{base: at + 1, n: 1, pid: 7, control: true}.bytes(),
	}
}

// feed begins with a backlog, and then writes 50 times a second for 20 s, while each round trip takes 50 ms. It returns how many of
// those writes the destination lacks at the end.
func (r *rig) feed(t *bubble.T, s shape) (lacks int) {
	const backlog, writes = 600, 1000
	var ends []int64
	write := func() {
		r.src.with("t", 0, func(l *fakeLog) {
			for _, b := range s(t, len(ends), l.end()) {
				l.append(b)
				l.epoch = max(l.epoch, b.PartitionLeaderEpoch())
			}
			ends = append(ends, l.end())
		})
	}
	for range backlog {
		write()
	}
	t.Net.SetLink(simnet.Anywhere, simnet.Anywhere, simnet.Link{Delay: 25 * time.Millisecond})
	r.start()
	for range writes {
		write()
		r.meta()
		time.Sleep(20 * time.Millisecond)
	}
	for _, end := range ends {
		if end > r.eng.Partition("t", 0).Status().Position {
			lacks++
		}
	}
	return lacks
}

func TestAMirrorCatchesUpWhateverItsBatchesLookLike(t *testing.T) {
	for name, s := range map[string]shape{
		"single records":     plainShape(func(int, *rawBatch) {}),
		"mixed codecs":       mixedCodecs,
		"small transactions": smallTransactions,
		"holes inside":       plainShape(func(_ int, b *rawBatch) { b.n, b.holes = 2, true }),
		"holes between":      plainShape(func(_ int, b *rawBatch) { b.base += 3 }),
		"LogAppendTime":      appendTimes,
		"many leader epochs": plainShape(func(n int, b *rawBatch) { b.epoch = int32(n / 25) }),
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := mergingRig(t, 0)
				require.Less(t, r.feed(t, s), 75, "zero_loss needs a lag below two seconds")
				var end int64
				r.src.with("t", 0, func(l *fakeLog) { end = l.end() })
				r.reached(0, end)
				r.same(0)
			})
		})
	}
}

// A write takes only a millisecond here, but each of these backlogs would take 40 s if it were written batch by batch.
func TestALongBacklogIsMergedForAQuickDestinationToo(t *testing.T) {
	const backlog = 40_000
	fill := func(l *fakeLog, appendTime bool) {
		for i := range int64(backlog) {
			l.append(batchtest.Batch{Base: i, N: 1, Pad: 1000, LogTime: appendTime, MaxTS: 1000 + i}.Bytes())
		}
	}
	nearby := func(t *bubble.T, b *fakeBroker) {
		t.Net.SetLink("test", "rack", simnet.Link{Delay: time.Millisecond / 2})
		t.Net.SetLink("rack", "test", simnet.Link{Delay: time.Millisecond / 2})
		b.dial = t.Net.Host("rack", "writer").DialContext
	}
	bubble.Sub(t, "LogAppendTime", func(t *bubble.T) {
		r := mergingRig(t, 0)
		r.src.cuts, r.tuning.FetchPartitionMaxBytes = true, 128<<10
		r.src.with("t", 0, func(l *fakeLog) { fill(l, true) })
		nearby(t, r.dst)
		r.start()
		r.reached(0, backlog)
		r.same(0)
		require.Less(t, len(r.produced(0)), backlog/20)
	})
	bubble.Sub(t, "the rebuild of a compacted log", func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		b.compact, b.tuning.FetchPartitionMaxBytes = true, 128<<10
		a.phys.cuts = true
		a.phys.with("t", 0, func(l *fakeLog) { fill(l, false) })
		nearby(t, b.phys)
		b.mirrors(a)
		shaken{}.awaitSame(t, a, b)
		var first, both int
		b.phys.with("t", 0, func(l *fakeLog) { l.land(rawBatch{n: 1}.bytes()); first = len(l.batches) })
		a.write(1)
		shaken{}.awaitSame(t, a, b)
		require.True(t, b.rebuilt())
		b.phys.with("t", 0, func(l *fakeLog) { both = len(l.batches) })
		require.Less(t, both-first, backlog/20)
	})
}

func TestTheStatusSaysWhyBatchesGoSingly(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := mergingRig(t, 0)
		r.olderProxy = true
		require.Greater(t, r.feed(t, appendTimes), 600)
		var reading judged.Reading
		r.eng.Partition("t", 0).Measure(&reading, time.Now())
		require.Equal(t, "each has its own LogAppendTime, and an instance of an earlier release runs", reading.Singly)
		require.True(t, reading.Distant)
	})
}
