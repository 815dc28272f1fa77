package verdict

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func ago(seconds float64) time.Time {
	return time.Unix(1e9, 0).Add(-time.Duration(seconds*1000) * time.Millisecond)
}

// world has two healthy instances, a and b, with two partitions each.
type world struct {
	a, b    Sample
	earlier []*Report
	front   bool
	after   func(*Facts)
}

func newWorld() *world {
	w := &world{after: func(*Facts) {}}
	for i, s := range []*Sample{&w.a, &w.b} {
		*s = Sample{Mirror: "dc1", Quiet: 4 * time.Second, Groups: GroupSync{Safe: ago(0.9)}, Coverage: Coverage{Listed: ago(0.2)}}
		for p := range int32(2) {
			s.Partitions = append(s.Partitions, Reading{
				Entry: &ledger.Partition{
					Topic: fmt.Sprint("t", i), Partition: p, LedgerPartition: 2*int32(i) + p,
					Record: &ledger.PartitionState{State: epoch.StateMirroring}, Checkpoint: &ledger.Checkpoint{CaughtUp: ago(60)},
				},
				Safe: ago(0.31), Stored: ago(2), Heard: ago(0.1), Fetched: ago(0.1), Records: 3, Bytes: 750,
			})
		}
	}
	return w
}

func (w *world) each(f func(*Reading)) {
	for _, s := range []*Sample{&w.a, &w.b} {
		for i := range s.Partitions {
			f(&s.Partitions[i])
		}
	}
}

func (w *world) facts() *Facts {
	c := &LedgerCounts{Name: "dc1", Front: w.front}
	w.each(func(r *Reading) { c.Count(PartitionFacts{Partition: r.Entry}) })
	f := &Facts{Now: ago(0), LedgerRead: ago(0), LedgerFresh: true, Mirrors: []*LedgerCounts{c}}
	for i, s := range []*Sample{&w.a, &w.b} {
		id := "ab"[i : i+1]
		f.Reports = append(f.Reports, &Report{Instance: id, At: f.Now, Shares: map[string]Share{"dc1": s.Sum(id, w.earlier, f.Now)}})
	}
	w.after(f)
	return f
}

func silence(samples ...*Sample) {
	for _, s := range samples {
		s.Away, s.Groups.Safe = "connection refused", ago(13)
		s.Coverage.Listed = ago(12.2)
		for i := range s.Partitions {
			r := &s.Partitions[i]
			r.Safe = ago(12.4)
			r.Stored = ago(14)
			r.Heard = ago(12)
			r.Fetched = ago(12)
			r.Records = 0
		}
	}
}

// restart makes the instances forget what they have measured of a silent source, but for their reports.
func (w *world) restart() {
	silence(&w.a, &w.b)
	w.earlier = w.facts().Reports
	w.a.Groups, w.b.Groups = GroupSync{}, GroupSync{}
	w.a.Coverage, w.b.Coverage = Coverage{}, Coverage{}
	w.each(func(r *Reading) { *r = Reading{Entry: r.Entry, Records: -1} })
}

func TestWords(t *testing.T) {
	const (
		well = "Ready to fail over: loses at most 0.4 s (12 records, 3 KB) of 2 topics; groups "
		cost = "; a failover would lose at least 12 records (3 KB), and at most the last "
		gone = "Source unreachable for 12 s: a failover loses what was not mirrored by then, and any later writes. At its last answer, %s; %s"
		slow = "the slowest of 2 topics was at most %s behind"
		back = "group offsets were at most %s behind"
	)
	check := func(name string, state State, text string, change func(*world)) {
		t.Run(name, func(t *testing.T) {
			w := newWorld()
			change(w)
			got := Judge(w.facts())
			require.Equal(t, text, got.Text)
			require.Equal(t, state, got.State)
			require.False(t, got.AtLeast && got.LossRecords == 0, "unknown is never 0")
		})
	}
	check("well", Ready, well+"go back at most 0.9 s", func(*world) {})
	check("groups off", Ready, well+"are not mirrored", func(w *world) {
		w.a.Groups, w.b.Groups = GroupSync{Off: true}, GroupSync{Off: true}
	})
	check("groups unknown", NotNow, "Not ready to fail over: group offsets not in step"+cost+"0.4 s of writes",
		func(w *world) { w.b.Groups = GroupSync{} })
	check("failed", NotNow, "Not ready to fail over: 4 partitions FAILED"+cost+"0.4 s of writes", func(w *world) {
		w.each(func(r *Reading) {
			r.Entry.Record.State = epoch.StateFailed
			r.Entry.Record.Error = fmt.Sprint("offset ", r.Entry.LedgerPartition)
		})
	})
	check("two causes", NotNow, "Not ready to fail over: 2 partitions FAILED"+cost+"0.4 s of writes", func(w *world) {
		for i, cause := range []string{"one cause", "another"} {
			w.a.Partitions[i].Entry.Record.State, w.a.Partitions[i].Entry.Record.Error = epoch.StateFailed, cause
		}
	})
	check("a writer past the proxy", NotNow, "Not ready to fail over: 1 partition written to past the proxy"+cost+"0.4 s of writes",
		func(w *world) { w.b.Partitions[0].Direct = ago(9) })
	check("one that has ended", Ready, well+"go back at most 0.9 s; see 1 warning", func(w *world) { w.b.Partitions[0].Direct = ago(301) })
	check("one of long ago", Ready, well+"go back at most 0.9 s", func(w *world) { w.b.Partitions[0].Direct = ago(3601) })
	check("the source's retention was faster", Ready, well+"go back at most 0.9 s; see 1 warning", func(w *world) {
		w.b.Partitions[0].Removed = ago(9)
	})
	check("another instance's own trouble",
		NotNow, "Not ready to fail over: 1 instance with a broken file"+cost+"0.4 s of writes", func(w *world) {
			w.after = func(f *Facts) {
				f.Reports[1].Findings.Add("instance", "b", problem.Problem{Blocks: true, Title: "with a broken file"})
			}
		})
	check("far behind", NotNow, "Not ready to fail over: 1 partition behind"+cost+"31 s of writes", func(w *world) {
		w.b.Partitions[1].Safe = ago(30.1)
	})
	check("first copy", NotNow, "Not ready to fail over: 1 partition behind; a failover would lose at least 12 records (3 KB)",
		func(w *world) {
			w.b.Partitions[1].Safe = time.Time{}
		})
	check("full disk", NotNow,
		"Not ready to fail over: 1 partition can't be written to the destination"+cost+"5.0 s of writes", func(w *world) {
			w.b.Partitions[0].Safe, w.b.Partitions[0].DestinationError = ago(5), "KAFKA_STORAGE_ERROR"
		})
	check("deleted", NotNow, "Not ready to fail over: 1 partition missing on the source"+cost+"0.4 s of writes", func(w *world) {
		w.b.Partitions[0].Unlisted = true
	})
	check("an older release", NotNow,
		"Not ready to fail over: 2 partitions not measured; a failover would lose at least 6 records (1.5 KB)", func(w *world) {
			w.after = func(f *Facts) { f.Reports = f.Reports[:1] }
		})
	check("a silent instance", NotNow,
		"Not ready to fail over: instance b silent for 6.0 s; a failover would lose at least 6 records (1.5 KB), and at most the last 9.0 s of writes", func(w *world) {
			w.b.Partitions[0].Stored = ago(9)
			w.after = func(f *Facts) { f.Reports[1].At = ago(6) }
		})
	for stored, loss := range map[float64]string{4: "4.0 s", 600: "7.0 s"} {
		check("an instance that may be dead", Ready, strings.Replace(well, "0.4 s", loss, 1)+"go back at most "+loss, func(w *world) {
			w.b.Partitions[0].Safe, w.b.Partitions[0].Stored = ago(1), ago(stored)
			w.after = func(f *Facts) { f.Reports[1].At = ago(0.5) }
		})
	}
	check("a replaced instance", Ready, well+"go back at most 0.9 s", func(w *world) {
		w.after = func(f *Facts) {
			f.Reports = append(f.Reports, &Report{Instance: "old", At: ago(9), Shares: f.Reports[0].Shares})
		}
	})
	check("one instance is cut off",
		NotNow, "Not ready to fail over: 2 partitions can't be read from the source; a failover would lose at least 6 records (1.5 KB), and at most the last 13 s of writes",
		func(w *world) { silence(&w.a) })
	check("source gone", SourceGone, fmt.Sprintf(gone, fmt.Sprintf(slow, "0.4 s"), fmt.Sprintf(back, "1.0 s")),
		func(w *world) { silence(&w.a, &w.b) })
	check("wrong password", NotNow, "Not ready to fail over: source can't be used; a failover would lose at most the last 13 s of writes",
		func(w *world) { silence(&w.a, &w.b); w.a.Alive = true })
	check("restarted", SourceGone, fmt.Sprintf(gone, fmt.Sprintf(slow, "2.0 s"), fmt.Sprintf(back, "2.0 s")), (*world).restart)
	check("a new partition inherits nothing",
		SourceGone, fmt.Sprintf(gone, "it is not known how far the slowest of 2 topics was behind", "how far groups go back is unknown"),
		func(w *world) {
			w.restart()
			w.a.Partitions[1].Entry.Checkpoint = nil
		})
	check("stopping", NotNow, "Failing over: 4 partitions STOPPING", func(w *world) {
		w.each(func(r *Reading) { r.Entry.Record.State = epoch.StateStopping })
	})
	check("stopped", FailedOver, "Failed over: clients can write to 2 topics here", func(w *world) {
		w.each(func(r *Reading) { r.Entry.Record.State = epoch.StateStopped })
	})
	check("nothing", Unknown, "Not known: no partition is mirrored", func(w *world) {
		w.a.Partitions = nil
		w.b.Partitions = nil
		w.b.Empty = true
	})
	check("a first start", NotNow, "Starting: the mirror is looking for the source's topics and setting them up", func(w *world) {
		w.a.Partitions, w.b.Partitions = nil, nil
	})
	check("one that hangs", Unknown, "Not known: no partition is mirrored; the mirror is starting, but nothing has moved for 45 s",
		func(w *world) {
			w.a.Partitions, w.b.Partitions = nil, nil
			w.after = func(f *Facts) { f.Mirrors[0].EmptyFor = 45 * time.Second }
		})
	check("one without a source", Unknown, "Not known: no partition is mirrored; source unreachable", func(w *world) {
		w.a.Partitions = nil
		w.b.Partitions = nil
		w.a.Away = "connection refused"
	})
	check("old ledger", Unknown, "Not known: destination unreachable for 7.0 s; this instance can't fail over", func(w *world) {
		w.after = func(f *Facts) { f.LedgerRead = ago(7) }
	})
}

func TestAFrontIsSwitched(t *testing.T) {
	w := newWorld()
	w.front = true
	silence(&w.a, &w.b)
	require.Equal(t, "lockstep switch --mirror dc1 --source-lost", Judge(w.facts()).Command.String())
}

func TestOnlyAnUnfinishedDetachNeedsAttention(t *testing.T) {
	var c LedgerCounts
	for _, step := range []ledger.DetachStep{ledger.Detached, ledger.Rewriting} {
		c.Count(PartitionFacts{
			Detach:    step,
			Partition: &ledger.Partition{Topic: string(step), Record: &ledger.PartitionState{State: epoch.StateStopped}},
		})
	}
	require.Equal(t, map[string]int{"DETACHED": 1, "REWRITING": 1}, c.states)
	require.Len(t, c.Findings, 1)
	require.Equal(t, []string{"rewriting-0"}, c.Findings[0].Where)
}

func TestSeveralMirrors(t *testing.T) {
	f := newWorld().facts()
	second := *f.Mirrors[0]
	second.Name = "dc2"
	f.Mirrors = append(f.Mirrors, &second)
	require.Equal(t, "Not ready to fail over: 4 partitions not measured; the loss is unknown (mirror dc2)", Judge(f).Text)
	for _, r := range f.Reports {
		r.Shares["dc2"] = r.Shares["dc1"]
	}
	require.Equal(t, "Ready to fail over: loses at most 0.4 s (24 records, 6 KB) of 4 topics; groups go back at most 0.9 s", Judge(f).Text)
}

func TestAClockThatIsAheadHidesNoLoss(t *testing.T) {
	r := &Report{At: ago(-60), Shares: map[string]Share{"dc1": {Safe: ago(-20)}}}
	r.Arrived(ago(0))
	require.Equal(t, &Report{At: ago(0), Shares: map[string]Share{"dc1": {Safe: ago(40)}}}, r)
}

func TestFindingsAreBounded(t *testing.T) {
	var fs Findings
	for i := range 5000 {
		fs.Add("partition", fmt.Sprint("t-", i), problem.Problem{Kind: KindFailed, Title: "FAILED", Cause: strings.Repeat("x", i)})
	}
	require.Len(t, fs, maxCauses)
	require.Equal(t, 5000, fs[0].Count+fs[1].Count+fs[2].Count)
	require.Len(t, fs[2].Where, maxWhere)
}

// Whatever another instance reports, a verdict that says "ready" has a known, small loss.
func FuzzReport(f *testing.F) {
	seed, err := json.Marshal(newWorld().facts().Reports[1])
	require.NoError(f, err)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, raw []byte) {
		facts := newWorld().facts()
		facts.Reports[1] = new(Report)
		if json.Unmarshal(raw, facts.Reports[1]) != nil {
			return
		}
		facts.Reports[1].Arrived(facts.Now)
		if v := Judge(facts); v.State == Ready {
			require.Positive(t, v.LossSeconds)
			require.LessOrEqual(t, v.LossSeconds, MaxLoss.Seconds())
		}
	})
}
