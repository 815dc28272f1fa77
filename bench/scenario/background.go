package scenario

import (
	"context"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// background returns how much of one core the source's broker needs now, so that a peer's share can be told from it.
// A figure of another turn would not do, because the machine's speed drifts.
func background(ctx context.Context, l *lab.Lab, o Options) (float64, error) {
	return usually(func() (float64, error) {
		return cpuPercent(l.Source.Pid(1), func() error { return lab.Sleep(ctx, o.lasts()/2) })
	})
}

// usually returns the median of three measurements. A single one can be twice the others, which is more than an idle peer adds.
func usually(measure func() (float64, error)) (_ float64, err error) {
	var v [3]float64
	for i := range v {
		v[i], err = measure()
		if err != nil {
			return 0, err
		}
	}
	return report.SpreadOf(v[:]).Median, nil
}
