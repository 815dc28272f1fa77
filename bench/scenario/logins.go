package scenario

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// logins compares a front that swaps its clients' logins with one that passes them through.
func logins(l *lab.Lab) *Scenario {
	s := &Scenario{
		Scenario: report.Scenario{
			Name: "logins", Title: "Swapped logins",
			About: "Two fronts lead to the same broker, with TLS and SCRAM-SHA-512 on both sides. " +
				"One swaps its clients' logins, and the other passes them through. Each runs alone, and starts anew for each round. " +
				"384 MiB of 1 KiB records in batches of about 128 KiB are produced and consumed over two connections. " +
				"8 MiB are produced in batches of one record, which shows what a request costs. " +
				"The time includes each connection's one login. The CPU is the front's.",
			Metrics: []string{"produce_mb_s", "consume_mb_s", "produce_cpu_s_gb", "consume_cpu_s_gb"},
			Ratios:  []string{"produce_mb_s", "consume_mb_s", "produce_cpu_s_gb", "consume_cpu_s_gb"},
		},
		Rounds: 6 * report.PublishedRounds, // single rounds differ by more than swapping a login costs
	}
	return atBothFronts(l, s, func(ctx context.Context, front *peer.Lockstep, user string, round int) ([]report.Sample, error) {
		login, err := l.Login(user)
		if err != nil {
			return nil, err
		}
		shape := lab.Shape{
			Topic:      fmt.Sprint(user, round),
			Partitions: 4,
			Bytes:      l.Count(384<<20, 4<<20),
			Record:     1024,
			Min:        100,
			Max:        150,
			Login:      login,
		}
		large, err := loggedIn(ctx, l, front, shape, shape.Bytes)
		if err != nil {
			return nil, err
		}
		// These are not read, because a Fetch is as large with small batches.
		shape.Topic = shape.Topic + "-single"
		shape.Bytes = l.Count(8<<20, 1<<20)
		shape.Min = 1
		shape.Max = 1
		single, err := loggedIn(ctx, l, front, shape, 0)
		if err != nil {
			return nil, err
		}
		return []report.Sample{{Case: report.LargeBatches, Values: large}, {Case: "single records", Values: single}}, nil
	})
}

// atBothFronts gives a scenario its two peers, a front that swaps and one that passes. A turn gets the user that can log in there.
// Each turn starts its own instance. Two that ran side by side would have different duties, and keep them through all rounds.
func atBothFronts(
	l *lab.Lab,
	s *Scenario,
	turn func(ctx context.Context, front *peer.Lockstep, user string, round int) ([]report.Sample, error),
) *Scenario {
	peers := []struct{ name, user string }{{report.Subject, lab.SwappedUser}, {report.PassedLogins, lab.ClientUser}}
	s.Prepare = func(ctx context.Context) error {
		if err := clear(ctx, l); err != nil {
			return err
		}
		return lab.AddUsers(ctx, l.Source)
	}
	for _, p := range peers {
		s.Runs = append(s.Runs, Run{Peer: p.name, Warms: true, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
			front, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{
				Topics: []string{"none-such"}, Source: l.SecureSource, Near: true, Profile: s.Name + "-" + p.user,
				ClientsLogIn: true, Swaps: p.user == lab.SwappedUser,
			})
			if err != nil {
				return nil, err
			}
			defer front.End()
			samples, err := turn(ctx, front, p.user, round)
			if err != nil {
				err = fmt.Errorf("%w\n%s", err, front.Tail())
			}
			return samples, err
		}})
	}
	return s
}

// loggedIn measures a front with a new topic of the source.
func loggedIn(ctx context.Context, l *lab.Lab, front *peer.Lockstep, shape lab.Shape, read int64) (map[string]float64, error) {
	if err := lab.Create(ctx, l.Source, shape.Topic, shape.Partitions, nil); err != nil {
		return nil, err
	}
	v, err := inAndOut(ctx, l, front.Addr, front.Pid(), shape, read)
	if err != nil {
		return nil, err
	}
	return v, lab.Delete(ctx, l.Source, shape.Topic)
}
