package archive

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	leaktest.Main(m)
}

// stored is an archive with one partition on a fake cluster.
type stored struct {
	Archive
	t  *testing.T
	cl *kgo.Client
}

func newStored(t *testing.T) stored {
	a := Archive{Topic: "orders", Partitions: 1}
	return stored{a, t, fakekafka.Client(t, fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(1, a.Name())))}
}

func (s stored) write(key, value []byte) {
	require.NoError(s.t, s.cl.ProduceSync(s.t.Context(), &kgo.Record{Topic: s.Name(), Key: key, Value: value}).FirstErr())
}

// add writes an entry with one batch for each range of offsets. Each record's value is its offset.
func (s stored) add(ranges ...[2]int64) {
	var e Entry
	for _, r := range ranges {
		var records []memlog.Record
		for offset := r[0]; offset < r[1]; offset++ {
			records = append(records, memlog.Record{Value: fmt.Sprint(offset)})
		}
		b := memlog.Batch{Records: records}.Bytes()
		logread.RestoreHeader(b, r[0], 0)
		e.Add(b)
	}
	s.write(e.Key(), e.Batches)
}

func (s stored) read() (records []string, _ error) {
	err := s.EachBatch(s.t.Context(), s.cl, 0, func(b protocol.Batch) error {
		return protocol.Records(b, func(r protocol.RecordView) bool {
			records = append(records, fmt.Sprintf("%d=%s", b.BaseOffset()+int64(r.OffsetDelta), r.Value))
			return true
		})
	})
	return records, err
}

func (s stored) end() int64 {
	end, err := s.End(s.t.Context(), s.cl, 0)
	require.NoError(s.t, err)
	return end
}

func TestEntriesThatOverlapAreReadOnce(t *testing.T) {
	s := newStored(t)
	require.Zero(t, s.end())
	s.add([2]int64{3, 5}, [2]int64{7, 8})
	s.add([2]int64{8, 10})
	require.EqualValues(t, 10, s.end())

	// A former writer's entry lands late. The next writer goes on after that entry, and has the records in other batches.
	s.add([2]int64{3, 5}, [2]int64{7, 8})
	require.EqualValues(t, 8, s.end())
	s.add([2]int64{8, 12})

	records, err := s.read()
	require.NoError(t, err)
	require.Equal(t, []string{"3=3", "4=4", "7=7", "8=8", "9=9", "10=10", "11=11"}, records)
}

func TestADamagedArchiveIsAnError(t *testing.T) {
	damages := map[string]func(stored){
		"this release can't read the record": func(s stored) { s.write([]byte(`{"v":2,"next":9}`), nil) },
		"batch":                              func(s stored) { s.write([]byte(`{"v":1,"next":9}`), []byte("half a batch")) },
		"the brokers have deleted its first records": func(s stored) {
			var below kadm.Offsets
			below.AddOffset(s.Name(), 0, 1, -1)
			_, err := kadm.NewClient(s.cl).DeleteRecords(s.t.Context(), below)
			require.NoError(s.t, err)
		},
	}
	for want, damage := range damages {
		t.Run(want, func(t *testing.T) {
			s := newStored(t)
			s.add([2]int64{0, 2})
			damage(s)
			_, err := s.read()
			require.ErrorContains(t, err, want)
		})
	}
}
