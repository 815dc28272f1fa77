//go:build long

//test:part scale

package worlds

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
)

const (
	manyWaves = 30
	countFor  = 40 * time.Second // the slowest of the usual loops has a round in it
)

// idleCost is what the instances of an idle installation cost both clusters together.
type idleCost struct {
	connections int
	requests    map[string]int // in countFor, by API
}

func (c idleCost) allRequests() (n int) {
	for _, of := range c.requests {
		n += of
	}
	return n
}

// toBrokers counts the instances' connections.
func toBrokers(s *estate.Deployment) (n int) {
	for _, each := range waysToBrokers(s) {
		n += s.Net.Connections(each.from, each.to)
	}
	return n
}

// costOfIdling mirrors topics that have a record and a group each. Some of the topics have a wave each.
func costOfIdling(t *testing.T, shape world.Shape, waves int) idleCost {
	c := idleCost{requests: map[string]int{}}
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		var topics, entries []string
		for n := range manyWaves {
			topics = append(topics, fmt.Sprint("t", n))
			entries = append(entries, fmt.Sprintf("{name: w%d, clients: {ids: [c%[1]d]}, topics: [t%[1]d]}", n))
		}
		s := estate.Start(w, estate.Options{
			Shape:   shape,
			Topics:  topics,
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves(entries[:waves]...)}},
		})
		cl := s.Connect("writer", s.Source.Addr(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		for _, topic := range topics {
			require.NoError(s, cl.ProduceSync(s.Context(), &kgo.Record{Topic: topic}, &kgo.Record{Topic: topic, Partition: 1}).FirstErr())
			var read kadm.Offsets
			read.AddOffset(topic, 0, 1, -1)
			require.NoError(s, kadm.NewClient(cl).CommitAllOffsets(s.Context(), "of-"+topic, read))
		}
		cl.Close()
		s.ExpectEventually("status --check", 0, "^Ready to fail over")
		for _, site := range s.Sites { // without this topic, which kfake lacks, every sync would poll all groups
			require.NoError(s, site.Cluster.CreateTopic(grouprights.OffsetsTopic, 2, nil))
		}
		time.Sleep(time.Minute) // a client closes the connections that only the start has needed

		var mu sync.Mutex
		counting := true
		for _, site := range s.Sites {
			site.Cluster.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
				mu.Lock()
				defer mu.Unlock()
				if counting {
					c.requests[kmsg.NameForKey(r.Key())]++
				}
				return nil, nil, false
			})
		}
		time.Sleep(countFor)
		mu.Lock()
		defer mu.Unlock()
		c.connections, counting = toBrokers(s), false
	})
	t.Logf("%d waves: %d connections, %d requests in %v", waves, c.connections, c.allRequests(), countFor)
	for _, api := range slices.Sorted(maps.Keys(c.requests)) {
		t.Logf("%8d %s", c.requests[api], api)
	}
	return c
}

func TestIdleWavesCostLittle(t *testing.T) {
	for _, shape := range []world.Shape{world.Alone, world.TwoSites} {
		t.Run(string(shape), func(t *testing.T) {
			none, many := costOfIdling(t, shape, 0), costOfIdling(t, shape, manyWaves)
			require.LessOrEqual(t, float64(many.connections), 1.4*float64(none.connections))
			require.LessOrEqual(t, float64(many.allRequests()), 3*float64(none.allRequests()))
		})
	}
}
