package check

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
)

// farApart is the round trip between the clusters from which the brokers' default TCP window is worth a warning.
const farApart = 20 * time.Millisecond

// window warns of a source whose send buffers are small for its distance. The check may run at either cluster's site, or at neither.
// The difference of the two round trips is the least that can lie between the clusters.
func (k *checker) window(ctx context.Context, src, dst *side) {
	if dst == nil {
		return
	}
	there := src.roundTrip(ctx)
	here := dst.roundTrip(ctx)
	apart := (there - here).Abs()
	if there == 0 || here == 0 || apart < farApart {
		return
	}
	brokers, _ := ask.BrokerConfigs(ctx, src.cl, src.meta.Brokers.NodeIDs()...) // each has its error
	smallest := tcpwindow.Of(-1, apart)
	unread := false
	for _, c := range brokers {
		if w := tcpwindow.Of(c.Int(tcpwindow.Setting), apart); w.Bytes < smallest.Bytes {
			smallest = w
		}
		unread = unread || c.Values[tcpwindow.Setting] == ""
	}
	const more = "Lockstep makes up for much of that with further connections. "
	if smallest.Bytes <= tcpwindow.Small {
		k.add(Warn, src.where, "window", "the TCP window is small for the distance: with TLS, %v. "+more+smallest.Remedy(), smallest)
	} else if unread {
		smallest.Bytes = tcpwindow.Stock
		k.add(Warn, src.where, "window", "%s can't be read. With its default and TLS, %v. "+more+smallest.Remedy(),
			tcpwindow.Setting, smallest)
	}
}

// roundTrip returns the shortest of a few, or 0 if there is no answer.
func (s *side) roundTrip(ctx context.Context) (shortest time.Duration) {
	for try := 0; try < 5 && len(s.meta.Brokers) > 0; try++ {
		if shortest != 0 && shortest <= farApart/10 {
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
