package world

import (
	"math"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// listAborted makes kfake list the aborted transactions in a Fetch response that reaches its size limit. kfake omits them if the request's
// limit ends a partition's records, but not if the partition's own limit does. So listAborted divides the request's limit among the
// partitions.
func listAborted(fake *kfake.Cluster) {
	fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, TopLevel: true, When: splitMaxBytes, Count: -1})
}

// splitMaxBytes divides the size limit of a read_committed Fetch among its partitions. It always returns false. It is installed as the
// condition of a kfake fault only because kfake calls such conditions before it reads the request.
func splitMaxBytes(request kmsg.Request) bool {
	const (
		readCommitted = 1
		noSession     = -1 // in a fetch session, a request doesn't list all the partitions that it fetches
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
