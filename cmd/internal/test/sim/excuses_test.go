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
func afterLoss() (*run, logs) {
	r := &run{exported: map[string]bool{}}
	r.journal.writes = map[string]*write{}
	r.losses = []*loss{{began: second(10), left: second(12), until: second(30), traces: traces{
		disks: map[string]bool{"a": true, "b": true, "c": true}, carried: [partitions]int64{1},
	}}}
	r.weather.add(&spell{cause: "lose", from: second(10), to: second(12), fault: true})
	shown := logs{}
	for _, w := range []*write{event("a", 0, 1), event("b", 1, 3), event("c", 2, 5), event("d", 2, 20)} {
		r.journal.writes[w.value], shown[w.place] = w, w.value
	}
	return r, shown
}

func event(value string, offset int64, at int) *write {
	return &write{value: value, place: place{eventsTopic, 0, offset}, fate: acknowledged, sent: second(at), told: second(at)}
}

// Each excuse must let its own case pass, and refuse the cases that only look like it.
func TestExcusesAreTiedToTheirRecords(t *testing.T) {
	at := func(offset int64) place { return place{eventsTopic, 0, offset} }
	outputs := func(values ...string) func(*run, logs) {
		return func(r *run, shown logs) {
			for i, value := range append([]string{"a/1", "b/2", "d/3"}, values...) {
				w := event(value, int64(i), []int{2, 4, 21, 22, 23}[i])
				w.topic = outputTopic
				r.journal.writes[value], shown[w.place] = w, value
			}
		}
	}
	read := func(value string, offset int64) func(*run, logs) {
		return func(r *run, shown logs) {
			r.journal.deliveries = []delivery{{value: value, place: at(offset), at: second(6)}}
			for at, value := range shown {
				r.journal.deliveries = append(r.journal.deliveries, delivery{value: value, place: at, at: second(25)})
			}
		}
	}
	sharedAgain := func(offset int64, when int) func(*run, logs) {
		return func(r *run, shown logs) {
			r.shareLooks = []shareLook{{second(10), map[string]bool{"a": true}}}
			for at, value := range shown {
				r.journal.shared = append(r.journal.shared, delivery{value, at, r.journal.writes[value].told, 1})
			}
			r.journal.shared = append(r.journal.shared, delivery{shown[at(offset)], at(offset), second(when), 1})
		}
	}
	fell := func(to int64, since, when int) func(*run, logs) {
		return func(r *run, _ logs) { r.falls.add(fall{highWatermark, 3, at(to), second(since), second(when)}) }
	}
	for name, c := range map[string]struct {
		rule  func(*auditor) error
		spoil func(*run, logs)
		fault string
	}{
		"the log's end is lost": {(*auditor).writes, func(*run, logs) {}, ""},
		"its middle is lost": {
			(*auditor).writes, func(_ *run, shown logs) { delete(shown, at(0)) }, "an acknowledged record is lost",
		},
		"the survivor's write is lost": {
			(*auditor).writes, func(_ *run, shown logs) { delete(shown, at(2)) }, "an acknowledged record is lost",
		},
		"a verdict had promised it": {
			(*auditor).writes, func(r *run, _ logs) { r.losses[0].since = second(6) }, "an acknowledged record is lost",
		},
		"its wave was not there": {
			(*auditor).writes, func(r *run, _ logs) { r.losses[0].spared = topics() }, "an acknowledged record is lost",
		},

		"a lost record was read":        {(*auditor).deliveries, read("c", 2), ""},
		"it was read at another offset": {(*auditor).deliveries, read("c", 3), "a consumer gets a record that the log lacks"},

		"an output comes again":       {(*auditor).outputs, outputs("b/4"), ""},
		"it comes a third time":       {(*auditor).outputs, outputs("b/4", "b/5"), "the application repeats an output"},
		"its offset had been carried": {(*auditor).outputs, outputs("a/4"), "the application repeats an output"},
		"both outputs are after the loss": {
			(*auditor).outputs, func(r *run, shown logs) {
				r.losses[0].until = second(15)
				outputs("d/4")(r, shown)
			}, "the application repeats an output",
		},

		"a share comes again":        {(*auditor).shares, sharedAgain(1, 15), ""},
		"the group was done with it": {(*auditor).shares, sharedAgain(0, 15), "a share group gets a record that it was done with"},
		"nothing had happened yet":   {(*auditor).shares, sharedAgain(1, 8), "a share group gets a record that it was done with"},

		"the end falls by the loss": {(*auditor).offsets, fell(2, 9, 13), ""},
		"it falls further":          {(*auditor).offsets, fell(1, 9, 13), "an offset goes back further than the loss"},
		"it falls before the loss":  {(*auditor).offsets, fell(2, 8, 9), "an offset goes back although nothing was lost"},
		"it falls on the survivor":  {(*auditor).offsets, fell(2, 13, 14), "an offset goes back although nothing was lost"},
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
		var w weather
		began := time.Now()
		end := w.step(plot.NewStep("switch"))
		time.Sleep(time.Minute)
		end(false)
		require.Equal(t, time.Minute, w.calmSince(began))

		w.step(plot.NewStep("cut", oldSite, newSite))(false)
		time.Sleep(time.Minute)
		w.mend()
		time.Sleep(recovery + time.Second)
		require.Equal(t, time.Minute+time.Second, w.calmSince(began))
		require.False(t, w.since(time.Now().Add(-recovery), anyFault))
	})
}
