package virtual

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// notedStop knows of a failover that has just happened, and of nothing else.
type notedStop struct {
	movesView
	stop *producers.FailoverState
}

func (notedStop) ClientsMovedWithin(time.Duration) bool                             { return true }
func (o notedStop) EachFailoverProducers(yield func(*producers.FailoverState) bool) { yield(o.stop) }

func TestW5SinkThatOutranTheMirror(t *testing.T) {
	commit := time.Unix(1_700_000_000, 0)
	lost := func(heard time.Duration) ledger.Left {
		return ledger.Left{Heard: commit.Add(heard), At: commit.Add(time.Minute)}
	}
	for name, c := range map[string]struct {
		inputs []ledger.Left
		near   string
		far    string
	}{
		"heard since":             {inputs: []ledger.Left{lost(2 * time.Second)}},
		"heard before":            {inputs: []ledger.Left{lost(2 * time.Second), lost(-time.Second), lost(-2 * time.Second)}, near: "in/2"},
		"within the clocks' play": {inputs: []ledger.Left{lost(clockSlack / 2)}, near: "in/0"},
		"planned, slow clock":     {inputs: []ledger.Left{{Asked: true, Heard: commit.Add(-time.Minute)}}},
		"still written to":        {inputs: []ledger.Left{{Asked: true, Heard: commit, Writing: &ledger.WriteActivity{}}}, near: "in/0"},
		"far behind":              {inputs: []ledger.Left{lost(-time.Hour)}, far: "in/0"},
		"far and near":            {inputs: []ledger.Left{lost(-time.Hour), lost(0)}, near: "in/1", far: "in/0"},
		"never heard":             {inputs: []ledger.Left{{At: commit.Add(time.Minute)}}, far: "in/0"},
		"did not catch up": {
			inputs: []ledger.Left{{Asked: true, SourceEnd: 9, Heard: commit.Add(-time.Second), At: commit.Add(time.Minute)}},
			near:   "in/0",
		},
		"lagged only later": {
			inputs: []ledger.Left{{Asked: true, SourceEnd: 9, Heard: commit.Add(2 * time.Second), At: commit.Add(time.Minute)}},
		},
		"an earlier failover": {inputs: []ledger.Left{{Heard: commit.Add(-time.Hour), At: commit.Add(-time.Hour)}}},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			b.h.moves = notedStop{stop: &producers.FailoverState{End: 2, Producers: producers.Set{1: {Batches: []producers.Batch{
				{Kind: producers.Transactional, Count: 1},
				{Kind: producers.Commit, Offset: 1, Count: 1, Epoch: 1, Time: commit.UnixMilli()},
			}}}}}
			add := func(topic string, partition int32, state ledger.State, left ledger.Left) {
				r := &ledger.PartitionState{Topic: topic, Partition: partition, State: state, Left: &left}
				b.View.Parts[partkey.Of(topic, partition)] = &ledger.Partition{Topic: topic, Partition: partition, Record: r}
			}
			for i, left := range c.inputs {
				add("in", int32(i), epoch.StateStopped, left)
			}
			add("failed-back", 0, epoch.StateMirroring, lost(-time.Minute))
			add(ledger.DrillPrefix+"in", 0, epoch.StateStopped, lost(-time.Minute))

			named := func(s *possibleLoss) string {
				if s == nil {
					return ""
				}
				return s.key
			}
			near, far := findPossibleLosses(b.View, commit)
			require.Equal(t, [2]string{c.near, c.far}, [2]string{named(near), named(far)})

			commits := func(id string) error {
				a := kmsg.EndTxnResponse{Version: 3}
				require.NoError(t, a.ReadFrom(b.run(&kmsg.EndTxnRequest{
					Version:         3,
					TransactionalID: id,
					ProducerID:      1,
					Commit:          true,
				}).body))
				return kerr.ErrorForCode(a.ErrorCode)
			}
			require.NoError(t, commits("orders"), "any other producer gets the source's answer")
			err := commits("job-0-7")
			if c.near == "" {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, kerr.InvalidProducerIDMapping)
			}
		})
	}
}
