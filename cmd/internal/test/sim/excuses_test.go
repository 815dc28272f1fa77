package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func second(n int) time.Time { return time.Unix(int64(1000+n), 0) }

// afterLoss returns a run whose source was lost and wiped at second 10, without a bound from verdict or report. The events a, b and
// c were acknowledged before that, and c has gone with the disks. The survivor has acknowledged d.
func afterLoss() (*run, topicContents) {
	r := &run{exported: map[string]bool{}}
	r.observed.writes = map[string]*write{}
	r.losses = []*loss{{began: second(10), movedAt: second(12), closedAt: second(30), lossSnapshot: lossSnapshot{
		wipedValues: map[string]bool{"a": true, "b": true, "c": true}, commonOffsets: [partitions]int64{1},
	}}}
	r.disturbances.add(&disturbance{cause: "lose", from: second(10), to: second(12), fault: true})
	shown := topicContents{}
	for _, w := range []*write{event("a", 0, 1), event("b", 1, 3), event("c", 2, 5), event("d", 2, 20)} {
		r.observed.writes[w.value], shown[w.location] = w, w.value
	}
	return r, shown
}

func event(value string, offset int64, at int) *write {
	return &write{value: value, location: location{eventsTopic, 0, offset}, outcome: acknowledged, sent: second(at), outcomeAt: second(at)}
}

// Each excuse must let its own case pass, and refuse the cases that only look like it.
func TestExcusesAreTiedToTheirRecords(t *testing.T) {
	at := func(offset int64) location { return location{eventsTopic, 0, offset} }
	outputs := func(values ...string) func(*run, topicContents) {
		return func(r *run, shown topicContents) {
			for i, value := range append([]string{"a/1", "b/2", "d/3"}, values...) {
				w := event(value, int64(i), []int{2, 4, 21, 22, 23}[i])
				w.topic = outputTopic
				r.observed.writes[value], shown[w.location] = w, value
			}
		}
	}
	read := func(value string, offset int64) func(*run, topicContents) {
		return func(r *run, shown topicContents) {
			r.observed.deliveries = []delivery{{value: value, location: at(offset), at: second(6)}}
			for at, value := range shown {
				r.observed.deliveries = append(r.observed.deliveries, delivery{value: value, location: at, at: second(25)})
			}
		}
	}
	sharedAgain := func(offset int64, when int) func(*run, topicContents) {
		return func(r *run, shown topicContents) {
			r.shareSnapshots = []shareSnapshot{{second(10), map[string]bool{"a": true}}}
			for at, value := range shown {
				r.observed.shareDeliveries = append(r.observed.shareDeliveries, delivery{value, at, r.observed.writes[value].outcomeAt, 1})
			}
			r.observed.shareDeliveries = append(r.observed.shareDeliveries, delivery{shown[at(offset)], at(offset), second(when), 1})
		}
	}
	fell := func(to int64, since, when int) func(*run, topicContents) {
		return func(r *run, _ topicContents) {
			r.regressions.add(regression{highWatermark, 3, at(to), second(since), second(when)})
		}
	}
	for name, c := range map[string]struct {
		rule  func(*auditor) error
		spoil func(*run, topicContents)
		fault string
	}{
		"the log's end is lost": {(*auditor).checkWrites, func(*run, topicContents) {}, ""},
		"its middle is lost": {
			(*auditor).checkWrites, func(_ *run, shown topicContents) { delete(shown, at(0)) }, "an acknowledged record is lost",
		},
		"the survivor's write is lost": {
			(*auditor).checkWrites, func(_ *run, shown topicContents) { delete(shown, at(2)) }, "an acknowledged record is lost",
		},
		"a verdict had promised it": {
			(*auditor).checkWrites, func(r *run, _ topicContents) { r.losses[0].safeUntil = second(6) }, "an acknowledged record is lost",
		},
		"its wave was not there": {
			(*auditor).checkWrites, func(r *run, _ topicContents) { r.losses[0].unaffected = topics() }, "an acknowledged record is lost",
		},

		"a lost record was read":        {(*auditor).checkDeliveries, read("c", 2), ""},
		"it was read at another offset": {(*auditor).checkDeliveries, read("c", 3), "a consumer gets a record that the log lacks"},

		"an output comes again":       {(*auditor).checkOutputs, outputs("b/4"), ""},
		"it comes a third time":       {(*auditor).checkOutputs, outputs("b/4", "b/5"), "the application repeats an output"},
		"its offset had been carried": {(*auditor).checkOutputs, outputs("a/4"), "the application repeats an output"},
		"both outputs are after the loss": {
			(*auditor).checkOutputs, func(r *run, shown topicContents) {
				r.losses[0].closedAt = second(15)
				outputs("d/4")(r, shown)
			}, "the application repeats an output",
		},

		"a share comes again":        {(*auditor).checkShares, sharedAgain(1, 15), ""},
		"the group was done with it": {(*auditor).checkShares, sharedAgain(0, 15), "a share group gets a record that it was done with"},
		"nothing had happened yet":   {(*auditor).checkShares, sharedAgain(1, 8), "a share group gets a record that it was done with"},

		"the end falls by the loss": {(*auditor).checkOffsets, fell(2, 9, 13), ""},
		"it falls further":          {(*auditor).checkOffsets, fell(1, 9, 13), "an offset goes back further than the loss"},
		"it falls before the loss":  {(*auditor).checkOffsets, fell(2, 8, 9), "an offset goes back although nothing was lost"},
		"it falls on the survivor":  {(*auditor).checkOffsets, fell(2, 13, 14), "an offset goes back although nothing was lost"},
	} {
		t.Run(name, func(t *testing.T) {
			r, shown := afterLoss()
			c.spoil(r, shown)
			a := r.newAuditor(shown)
			err := c.rule(a)
			if c.fault != "" {
				require.ErrorContains(t, err, c.fault)
			} else {
				require.NoError(t, err)
				require.Len(t, a.excuses, 1)
			}
		})
	}
}

func TestOnlyAFaultExplainsAStall(t *testing.T) {
	bubble.Sub(t, "weather", func(t *bubble.T) {
		var w disturbanceLog
		began := time.Now()
		end := w.beginStep(plot.NewStep("switch"))
		time.Sleep(time.Minute)
		end(false)
		require.Equal(t, time.Minute, w.undisturbedSince(began))

		w.beginStep(plot.NewStep("cut", oldSite, newSite))(false)
		time.Sleep(time.Minute)
		w.mend()
		time.Sleep(recoveryTime + time.Second)
		require.Equal(t, time.Minute+time.Second, w.undisturbedSince(began))
		require.False(t, w.anySince(time.Now().Add(-recoveryTime), anyFault))
	})
}
