package peer

import (
	"cmp"
	"context"
	"errors"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/bench/lab"
)

// CopierOptions of the plain copier.
type CopierOptions struct {
	Source, Dest string // where the clusters are reached; empty: directly
	Topic, Dst   string
	Partitions   int
	LZ4, Tuned   bool
	FarFetch     int               // with Tuned, the bytes of a fetch from a distant source, also for one partition
	Committed    bool              // it reads only committed records
	Configs      map[string]string // of the destination's topic
}

// StartCopier makes the destination's topic if it is missing, and starts the copier.
func StartCopier(ctx context.Context, l *lab.Lab, o CopierOptions) (*Process, error) {
	if err := lab.Create(ctx, l.Dest, o.Dst, o.Partitions, o.Configs); err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return nil, err
	}
	args := []string{
		"copy", "-from", cmp.Or(o.Source, l.Source.Addr(1)), "-to", cmp.Or(o.Dest, l.Dest.Addr(1)), "-src", o.Topic, "-dst", o.Dst,
	}
	if l.LogsIn {
		args = append(args, "-ca", l.Certificate(), "-user", lab.User, "-password", lab.Password)
	}
	if l.Dest.Brokers() > 1 {
		args = append(args, "-replicated")
	}
	if o.LZ4 {
		args = append(args, "-compression", "lz4")
	}
	if o.Tuned {
		args = append(args, "-tuned", "-fetch", strconv.Itoa(o.FarFetch))
	}
	if o.Committed {
		args = append(args, "-committed")
	}
	return start(l, "copier", l.Program("worker"), args...)
}
