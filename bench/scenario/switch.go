package scenario

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/internal/test/crowd"
)

const (
	// switchPause is far above the default, so that a slow switch is measured
	// instead of given up.
	switchPause    = 30 * time.Second
	switchPatience = 10 * time.Minute // bounds each wait; on slow cores, a first copy of 10,000 partitions takes minutes
	switchAttempts = 5
	crowdTopics    = 5
	// settleEvery is odd, so that groups commit on both clusters. Switches follow each other as fast as members commit, so
	// without this wait some never do, and spend ever longer on reading the same records again.
	settleEvery  = 5
	closingShare = 10 // so many times fewer switches are made with close_at_switch
)

// switches moves running clients between two clusters.
func switches(l *lab.Lab) []*Scenario {
	// With three replicas of 1,000 partitions, the brokers alone overload a small machine, and writes take seconds without a switch.
	large := switching(l, "switch-1000", 1000, 1, 1, false)
	large.Rounds = report.PublishedRounds
	return []*Scenario{switching(l, "switch", 15, 3, 100, true), large}
}

func switching(l *lab.Lab, name string, partitions, replicas int, times int64, rival bool) *Scenario {
	var site *lab.Lab
	var end func()
	s := &Scenario{
		Scenario: report.Scenario{
			Name: name, Title: "The switch, " + plural(partitions, "partition"), Ratios: []string{"producer_p50_s", "consumer_p50_s"},
			About: "Ten producers and ten consumers (Java, librdkafka, franz-go, sarama and kafka-python) run at 1,000 records/s, " +
				"in five bursts a second, while `lockstep switch` moves them there and back by turns. " +
				"Each site has three brokers and one instance, and the clients use the second site's. " +
				"The brokers let an empty classic group wait for 3 s, as Kafka does by default. " +
				"The clients' topics have " + plural(replicas, "replica") +
				", and the ledger and Kafka's own topics three. `--max-pause` is " + switchPause.String() + ". " +
				"Brokers wait up to 2 s for a transaction's markers. Clients have their default timeouts and back-offs, " +
				"but the pause before franz-go's classic member rejoins stays at 250 ms, and doesn't double with each switch. " +
				"Java's consumers have an empty rebalance listener. " +
				"sarama's consumer pauses for 2 s after any change of a leader. " +
				"The clients' first start, on the old cluster and without a switch, shows how slow the machine is under this load. " +
				"After every fifth switch, the bench waits until all groups have committed. " +
				"Each switch counts with the longest wait of any client for any partition; " +
				"\"a client's wait\" is the median over all clients and switches instead. " +
				"A rejoin notice is franz-go's ErrGroupSession, which asks nothing of the application.",
			Metrics: []string{
				"switches", "given_up", "records_s", "fenced_p50_s", "client_p50_s",
				"producer_p50_s", "producer_max_s", "consumer_p50_s", "consumer_max_s",
				"missing", "doubled", "out_of_order", "skipped", "api_errors", "most_aborts", "rejoins", "read_again", "clients_start_s",
			},
		},
		Rounds: 1,
		Prepare: func(ctx context.Context) (err error) {
			site, end, err = l.Replicated(ctx, name, 3, replicas)
			return err
		},
		Finish: func() {
			if end != nil {
				end()
			}
		},
	}
	turns := 0
	add := func(who string, move func(*moving, context.Context) ([]report.Sample, error)) {
		s.Runs = append(s.Runs, Run{
			Peer: who, Warms: !rival && who == report.Subject,
			Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
				turns++
				m := &moving{l: site, turn: turns, partitions: partitions, times: int(l.Count(times, min(times, 2)))}
				return m.run(ctx, move)
			},
		})
	}
	add(report.Subject, (*moving).byLockstep)
	if rival && times >= 2*closingShare {
		s.About += " With `close_at_switch`, every connection closes, as those with a SASL login do."
		add("close_at_switch", func(m *moving, ctx context.Context) ([]report.Sample, error) {
			m.closes, m.times = true, max(m.times/closingShare, 2)
			return m.byLockstep(ctx)
		})
	}
	if rival {
		s.About += " With MirrorMaker 2, a script stops all clients, waits for the records and the translated offsets (synced every second), " +
			"and starts the clients on the new cluster."
		add("MirrorMaker 2, by hand", (*moving).byHand)
	} else {
		s.About += " Each round has new clients and one switch. A first round warms the brokers up, and is not counted. " +
			"In the election, the clients talk to the brokers directly, and each partition has a second replica that becomes its leader. " +
			"In the rebalance they do so too, and all members are removed from their groups."
		s.Limits = []string{election, rebalance}
		add(election, (*moving).byElection)
		add(rebalance, (*moving).byRebalance)
	}
	return s
}

// moving is one peer's turn with a crowd of its own.
type moving struct {
	l                       *lab.Lab
	turn, partitions, times int
	quietTopics             int // see switchAmongQuiet
	closes                  bool
	crowd                   *crowd.Crowd
	start                   time.Duration // passed from the clients' first start until all worked
	began                   time.Time     // is when the clients were warm
	before                  int           // counts their records until then
	givenUp                 int
}

func (m *moving) run(ctx context.Context, move func(*moving, context.Context) ([]report.Sample, error)) ([]report.Sample, error) {
	dir, err := os.MkdirTemp(m.l.Dir, "crowd")
	if err != nil {
		return nil, err
	}
	m.crowd, err = crowd.New(ctx, crowd.Options{
		Clients: crowd.Twenty(), Dir: dir, Prefix: fmt.Sprintf("crowd%d", m.turn), Partitions: m.partitions / crowdTopics,
		Tick: 200 * time.Millisecond, Burst: 20, WaitLimit: switchPatience,
	})
	if err != nil {
		return nil, err
	}
	defer m.crowd.Close()
	if err := errors.Join(clear(ctx, m.l), m.crowd.CreateTopics(ctx, m.l.Source.Bootstrap())); err != nil {
		return nil, err
	}
	samples, err := move(m, ctx)
	if err != nil {
		err = fmt.Errorf("%w\n%s", err, m.crowd.Tail())
	}
	return samples, err
}

// warm starts the clients, and waits until all work and every group has offsets.
func (m *moving) warm(ctx context.Context, at string) error {
	began := time.Now()
	if err := m.crowd.Start(at); err != nil {
		return err
	}
	if err := m.crowd.AwaitProgress(ctx); err != nil {
		return err
	}
	m.start = time.Since(began)
	if err := m.crowd.AwaitCommits(ctx, at); err != nil {
		return err
	}
	m.l.Logf("all clients work")
	m.began, m.before = time.Now(), m.crowd.Acknowledged()
	return nil
}

func (m *moving) byLockstep(ctx context.Context) ([]report.Sample, error) {
	quiet, err := m.makeQuiet(ctx)
	if err != nil {
		return nil, err
	}
	near := peer.LockstepOptions{Topics: append(quiet, m.crowd.Topics()...), Closes: m.closes}
	far := near
	near.Profile, far.Profile = "switch-near", "switch-far"
	s, err := peer.StartSites(ctx, m.l, near, far, switchPause)
	if err != nil {
		return nil, err
	}
	defer s.End()
	defer m.crowd.Close() // Lockstep would wait for their connections
	if err := m.warm(ctx, s.Far.Addr); err != nil {
		return nil, fmt.Errorf("%w\n%s", err, s.Tail())
	}
	var shut []float64
	steps := stepTimes{}
	for i := range m.times {
		r, err := m.switchOnce(ctx, s, []string{"far", "near"}[i%2])
		if err != nil {
			return nil, fmt.Errorf("switch %d: %w\n%s", i+1, err, s.Tail())
		}
		steps.add(r)
		shut = append(shut, float64(r.PauseMillis)/1000)
		m.l.Logf("%3.0f s: switch %d of %d: shut for %.2f s, steps in ms %v; %v",
			time.Since(m.began).Seconds(), i+1, m.times, shut[i], r.Steps, m.crowd.LatestMove())
		if (i+1)%settleEvery == 0 {
			if err := m.crowd.AwaitCommits(ctx, s.Far.Addr); err != nil {
				return nil, fmt.Errorf("after switch %d: %w\n%s", i+1, err, s.Tail())
			}
		}
	}
	samples, verdict, err := m.judge(ctx, s.Far.Addr)
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, s.Tail())
	}
	samples[0].Values["fenced_p50_s"], samples[0].Values["given_up"] = report.SpreadOf(shut).Median, float64(m.givenUp)
	steps.into(samples[0].Values)["fenced_max_s"] = slices.Max(shut)
	err = verdict.Err()
	if err == nil && m.quietTopics > 0 {
		err = m.loseSource(ctx, s, samples[0].Values)
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, s.Tail())
		}
	}
	return samples, err
}

// stepTimes are the milliseconds of each step of some switches. The results keep them, to show where the time goes.
type stepTimes map[string][]float64

func (all stepTimes) add(r peer.Attempt) {
	for _, s := range r.Steps {
		all[s.Name] = append(all[s.Name], float64(s.Millis))
	}
}

func (all stepTimes) into(values map[string]float64) map[string]float64 {
	for name, times := range all {
		values["step_ms of "+name] = report.SpreadOf(times).Median
	}
	return values
}

// switchOnce returns when all clients work on the other side. The waits of an
// attempt that is given up count towards this switch.
func (m *moving) switchOnce(ctx context.Context, s *peer.Sites, to string) (r peer.Attempt, err error) {
	ctx, cancel := context.WithTimeout(ctx, switchPatience)
	defer cancel()
	for attempt := range switchAttempts {
		if err := s.AwaitReady(ctx, to); err != nil {
			return r, err
		}
		if attempt == 0 {
			m.crowd.BeginMove()
		}
		r, err = s.Switch(ctx, to)
		if err != nil {
			return r, err
		}
		if r.Outcome == "switched" {
			return r, m.crowd.AwaitProgress(ctx)
		}
		if r.Outcome == "given_up" {
			m.givenUp++
		}
		m.l.Logf("%s: %s", r.Outcome, r.Why)
	}
	return r, fmt.Errorf("%d attempts in a row failed", switchAttempts)
}

func (m *moving) judge(ctx context.Context, at string) ([]report.Sample, crowd.Result, error) {
	rate := float64(m.crowd.Acknowledged()-m.before) / time.Since(m.began).Seconds()
	v, err := m.crowd.Verify(ctx, at)
	if err != nil {
		return nil, v, err
	}
	m.l.Logf("%d records were judged. Each client's longest wait in a switch, median and worst:", v.Records)
	waits := map[string][]float64{}
	for _, move := range v.Moves {
		for kind, all := range map[string]crowd.Waits{"producer ": move.Producers, "group ": move.Consumers} {
			for name, wait := range all {
				waits[kind+name] = append(waits[kind+name], wait.Seconds())
			}
		}
	}
	values := switchFigures(v)
	for _, name := range slices.Sorted(maps.Keys(waits)) {
		w := report.SpreadOf(waits[name])
		m.l.Logf("  %-40s %5.2f s %5.2f s", name, w.Median, w.Max)
		values["wait_s of "+name] = w.Median
	}
	values["records_s"], values["clients_start_s"] = rate, m.start.Seconds()
	values["client_p50_s"] = report.SpreadOf(slices.Concat(slices.Collect(maps.Values(waits))...)).Median
	// X makes the page prefer the run with the most switches.
	return []report.Sample{{X: float64(len(v.Moves)), Values: values}}, v, nil
}

func switchFigures(v crowd.Result) map[string]float64 {
	var producers, consumers []float64
	var aborts, rejoins, again int
	for _, move := range v.Moves {
		p, _ := move.Producers.Longest()
		c, _ := move.Consumers.Longest()
		producers, consumers = append(producers, p.Seconds()), append(consumers, c.Seconds())
		aborts = max(aborts, move.MostAborts())
		rejoins += move.Rejoins
		again += move.ReadAgain
	}
	p := report.SpreadOf(producers)
	c := report.SpreadOf(consumers)
	n := float64(len(v.Moves))
	count := func(kind crowd.Fault) float64 { return float64(len(v.Faults[kind])) }
	return map[string]float64{
		"switches": n, "producer_p50_s": p.Median, "producer_max_s": p.Max, "consumer_p50_s": c.Median, "consumer_max_s": c.Max,
		"missing": count(crowd.Lost), "doubled": count(crowd.Doubled) + float64(v.PlainDoubled), "out_of_order": count(crowd.OutOfOrder),
		"skipped": count(crowd.Skipped), "api_errors": count(crowd.APIError),
		"most_aborts": float64(aborts), "rejoins": float64(rejoins) / n, "read_again": float64(again) / n,
	}
}
