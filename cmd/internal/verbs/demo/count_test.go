package demo

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The demo's last word must not be able to be "equal" when it isn't: each
// field that it speaks of, changed alone, is a difference.
func TestEqualFindsDifferences(t *testing.T) {
	record := func(change func(*kgo.Record)) []*kgo.Record {
		r := &kgo.Record{
			Offset: 7, LeaderEpoch: 3, Timestamp: time.UnixMilli(1000), Key: []byte("k"), Value: []byte("v"),
			Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("x")}},
		}
		change(r)
		return []*kgo.Record{r}
	}
	same := func(*kgo.Record) {}
	require.NoError(t, compareRecords(record(same), record(same)))
	for name, change := range map[string]func(*kgo.Record){
		"offset":          func(r *kgo.Record) { r.Offset++ },
		"leader epoch":    func(r *kgo.Record) { r.LeaderEpoch++ },
		"timestamp":       func(r *kgo.Record) { r.Timestamp = time.UnixMilli(1001) },
		"key or value":    func(r *kgo.Record) { r.Value = []byte("w") },
		"headers differ":  func(r *kgo.Record) { r.Headers[0].Value = []byte("y") },
		"key or value di": func(r *kgo.Record) { r.Key = nil },
	} {
		require.ErrorContains(t, compareRecords(record(same), record(change)), name)
	}
	require.ErrorContains(t, compareRecords(record(same), nil), "0 records, the log has 1")
	require.ErrorContains(t, compareRecords(nil, record(same)), "1 records, the log has 0")
}

func TestTally(t *testing.T) {
	log := func(numbers ...string) (l topicRecords) {
		for i, n := range numbers {
			l[0] = append(l[0], &kgo.Record{Offset: int64(i), Headers: []kgo.RecordHeader{{Key: numberHeader, Value: []byte(n)}}})
		}
		return l
	}
	receipts := []produceAck{{1, 0, 0}, {2, 0, 1}, {3, 0, 2}, {4, 0, 3}}
	lost, doubled, err := tally(receipts, log("1", "2", "2", "5"))
	require.NoError(t, err)
	require.Equal(t, []int{2, 1}, []int{lost, doubled})
	_, _, err = tally(receipts, log("1", "3"))
	require.ErrorContains(t, err, "record 3 was written at offset 2, and is at 1")
	_, _, err = tally(nil, topicRecords{{{Value: []byte(aborted)}}})
	require.ErrorContains(t, err, "aborted transaction")
}
