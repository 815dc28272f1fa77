package check

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
)

// checkZeroLossTransactions reports brokers that are too old for zero_loss.transactions. With that setting, Lockstep needs the
// DescribeTransactions API of Kafka 3.0 before it lets a transaction end. dst may be nil.
func (k *checker) checkZeroLossTransactions(ctx context.Context, m *config.Mirror, src, dst *checkedCluster) {
	const what = "zero_loss"
	fit := true
	for _, s := range []*checkedCluster{src, dst} {
		for i := 0; s != nil && i < len(s.meta.Brokers); i++ {
			id := s.meta.Brokers[i].NodeID
			v, err := brokerprobe.VersionsOf(ctx, s.cl.Broker(int(id))) // another check reports a broker that doesn't respond
			if err == nil && !v.Supports(kmsg.DescribeTransactions, 0) {
				fit = false
				k.add(Fail, s.where, what, "no transaction could end at broker %d: zero_loss.transactions needs Kafka 3.0 or later", id)
			}
		}
	}
	if fit {
		k.add(OK, m.Name, what, "it keeps each transaction whole with its offsets, as far as the mirror selects its topics and its group")
	}
}
