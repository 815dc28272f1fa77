package bubble_test

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// slowAssignment is a logger that tells when a client begins to assign partitions to itself, and delays the assignment.
type slowAssignment struct{ begun chan<- struct{} }

func (slowAssignment) Level() kgo.LogLevel { return kgo.LogLevelInfo }

func (s slowAssignment) Log(_ kgo.LogLevel, _ string, fields ...any) {
	if slices.Contains(fields, any("new assignments from direct consumer")) {
		close(s.begun)
		time.Sleep(time.Second)
	}
}

// Without initSharedKgoLock, the second bubble ends the process with "receive on synctest channel from outside bubble".
func TestClientsOfSeveralBubblesCloseDuringAnAssignment(t *testing.T) {
	for _, name := range []string{"first", "second"} {
		bubble.Sub(t, name, func(t *bubble.T) {
			begun := make(chan struct{})
			cluster := fakekafka.Start(t, kfake.SeedTopics(1, "orders"))
			cl := fakekafka.Client(t, cluster, kgo.ConsumeTopics("orders"), kgo.WithLogger(slowAssignment{begun}))
			select {
			case <-begun:
			case <-time.After(time.Minute):
				t.Fatal("the client has logged no assignment")
			}
			cl.Close()
		})
	}
}
