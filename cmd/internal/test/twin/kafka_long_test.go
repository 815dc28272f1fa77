//go:build long

//test:part twin-kafka

package twin_test

import (
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/twin"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func onKafka(t *testing.T, binary *e2e.Binary, o twin.Options) plot.Series {
	t.Helper()
	testkafka.Require(t)
	path, c := binary.Path(t), twin.Clusters{Broker: 1}
	for name, address := range map[string]*string{"old": &c.Old, "new": &c.New, "plain": &c.Plain} {
		*address = testkafka.Start(t, testkafka.Options{Name: name}).Bootstrap()
	}
	return twin.On(c, path, o)
}

func TestTwinOnKafka(t *testing.T) {
	s := onKafka(t, &today, twin.Options{Length: 14})
	s.Shrink = 0
	s.Run(t, s.FromSeeds(1, 2))
}
