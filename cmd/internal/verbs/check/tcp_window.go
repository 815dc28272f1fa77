package check

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
)

// longRoundTrip is a threshold for the round-trip time between the clusters. From this time upwards, the brokers' default TCP window is too
// small, and the check warns.
const longRoundTrip = 20 * time.Millisecond

// checkTCPWindow warns if the source brokers' send buffers are too small for the round-trip time between the clusters. That time can't be
// measured directly, because the check may run at either cluster's site, or at neither. So the check measures its own round trip to each
// cluster. The difference of the two is a lower bound for the round trip between the clusters.
func (k *checker) checkTCPWindow(ctx context.Context, src, dst *checkedCluster) {
	if dst == nil {
		return
	}
	toSource := src.measureRoundTrip(ctx)
	toDestination := dst.measureRoundTrip(ctx)
	apart := (toSource - toDestination).Abs()
	if toSource == 0 || toDestination == 0 || apart < longRoundTrip {
		return
	}
	brokers, _ := ask.BrokerConfigs(ctx, src.cl, src.meta.Brokers.NodeIDs()...) // each broker's result has its own error
	smallest := tcpwindow.Of(-1, apart)
	unread := false
	for _, c := range brokers {
		if w := tcpwindow.Of(c.Int(tcpwindow.Setting), apart); w.Bytes < smallest.Bytes {
			smallest = w
		}
		unread = unread || c.Values[tcpwindow.Setting] == ""
	}
	const more = "Lockstep makes up for much of that with further connections"
	if smallest.Bytes <= tcpwindow.Small {
		k.add(Warn, src.where, "window", "the TCP window is small for the distance: with TLS, %v. "+more, smallest).
			adviseWith(afterFullStop, "%s", k.withNames(smallest.Remedy()))
	} else if unread {
		smallest.Bytes = tcpwindow.Stock
		k.add(Warn, src.where, "window", "%s can't be read. With its default and TLS, %v. "+more, tcpwindow.Setting, smallest).
			adviseWith(afterFullStop, "%s", k.withNames(smallest.Remedy()))
	}
}

// measureRoundTrip sends a few requests to one broker, and returns the shortest round-trip time. It returns 0 if the broker doesn't
// respond.
func (s *checkedCluster) measureRoundTrip(ctx context.Context) (shortest time.Duration) {
	for try := 0; try < 5 && len(s.meta.Brokers) > 0; try++ {
		if shortest != 0 && shortest <= longRoundTrip/10 {
			break // The cluster is so near that further tries would hardly change the estimate of the round trip between the clusters.
		}
		sent := time.Now()
		if _, err := ask.Versions().RequestWith(ctx, s.cl.Broker(int(s.meta.Brokers[0].NodeID))); err != nil {
			return 0
		}
		if took := time.Since(sent); shortest == 0 || took < shortest {
			shortest = took
		}
	}
	return shortest
}
