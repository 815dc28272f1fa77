package world

import (
	"math"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// listAborted makes kfake list the aborted transactions of a full Fetch answer. It leaves them out if the request's limit ends a
// partition's records, but not if the partition's own limit does. So the request's limit is shared out among its partitions.
func listAborted(fake *kfake.Cluster) {
	fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, TopLevel: true, When: shareLimit, Count: -1})
}

// shareLimit is the condition of a fault that never strikes, because kfake asks that before it reads the request.
func shareLimit(request kmsg.Request) bool {
	const (
		readCommitted = 1
		noSession     = -1 // a session has more partitions than its requests name
	)
	r := request.(*kmsg.FetchRequest)
	if r.IsolationLevel != readCommitted || r.SessionEpoch != noSession {
		return false
	}
	var partitions int32
	for _, t := range r.Topics {
		partitions += int32(len(t.Partitions))
	}
	for _, t := range r.Topics {
		for i, p := range t.Partitions {
			t.Partitions[i].PartitionMaxBytes = min(p.PartitionMaxBytes, r.MaxBytes/partitions)
		}
	}
	r.MaxBytes = math.MaxInt32
	return false
}
