package engine

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A new owner whose first reads of the log come back empty, as late remote reads do,
// still goes on at the log's end.
func TestRecoveryOutlastsLateRemoteReads(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.write(0, rawBatch{base: 0, n: 5}, rawBatch{base: 5, n: 5})
		r.start()
		r.reached(0, 10)
		r.stop()
		reads := 0
		r.dst.with("t", 0, func(*fakeLog) {
			r.dst.garble = func(_ int32, records []byte) []byte {
				reads++
				if reads%3 == 1 { // each read's first try; then come the probe and the repetition
					return nil
				}
				return records
			}
		})
		r.start()
		r.write(0, rawBatch{base: 10, n: 5})
		r.reached(0, 15)
		r.same(0)
		r.dst.with("t", 0, func(l *fakeLog) { require.EqualValues(t, 15, l.end(), "nothing was mirrored twice") })
	})
}

// The cleaners of both clusters have emptied the last batch, which is renumbered here.
func TestRecoveryPassesAnEmptiedBatch(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.write(0, rawBatch{base: 0, n: 5}, rawBatch{base: 5, n: 3, holes: true})
		r.start()
		r.reached(0, 10)
		r.stop()
		for _, broker := range []*fakeBroker{r.src, r.dst} {
			broker.with("t", 0, func(l *fakeLog) {
				b := slices.Clone(l.batches[1][:protocol.BatchHeaderSize])
				binary.BigEndian.PutUint32(b[8:], protocol.BatchHeaderSize-12)
				binary.BigEndian.PutUint32(b[57:], 0)
				binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
				l.batches[1] = b
			})
		}
		r.start()
		r.write(0, rawBatch{base: 10, n: 5})
		r.reached(0, 15)
		var shown [][2]int64
		for _, b := range r.view(0) {
			shown = append(shown, [2]int64{b.BaseOffset(), int64(b.NumRecords())})
		}
		require.Equal(t, [][2]int64{{0, 5}, {5, 0}, {10, 5}}, shown)
	})
}
