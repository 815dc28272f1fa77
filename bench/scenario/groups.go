package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/peer"
)

const (
	groupPrefix     = "bench-group-" // begins the names of the groups that the bench makes
	groupTopic      = "grouped"
	groupPartitions = 4
)

func groupName(i int) string { return fmt.Sprintf("%s%d", groupPrefix, i) }

// groups are n consumer groups on the source, and the clients of both clusters.
type groups struct {
	n        int
	from, to *kadm.Client
}

// withGroups makes a topic and n groups that stand at its offset 1. It deletes the groups after do.
func withGroups(ctx context.Context, l *lab.Lab, n int, do func(*groups) error) (err error) {
	if _, err := l.Fill(ctx, lab.Shape{Topic: groupTopic, Partitions: groupPartitions, Bytes: 1 << 20, Record: 1024, Min: 16, Max: 16}); err != nil {
		return err
	}
	g := &groups{n: n}
	g.from, err = lab.Admin(l.Source)
	if err != nil {
		return err
	}
	defer g.from.Close()
	g.to, err = lab.Admin(l.Dest)
	if err != nil {
		return err
	}
	defer g.to.Close()
	if err := errors.Join(deleteGroups(ctx, g.from), deleteGroups(ctx, g.to)); err != nil {
		return err
	}
	all, gctx := errgroup.WithContext(ctx)
	all.SetLimit(16)
	for i := range n {
		all.Go(func() error { return g.commit(gctx, groupName(i), 1) })
	}
	if err := all.Wait(); err != nil {
		return fmt.Errorf("commit on the source: %w", err)
	}
	return errors.Join(do(g), deleteGroups(ctx, g.from), deleteGroups(ctx, g.to))
}

func (g *groups) commit(ctx context.Context, name string, offset int64) error {
	var at kadm.Offsets
	for p := range int32(groupPartitions) {
		at.AddOffset(groupTopic, p, offset, -1)
	}
	return g.from.CommitAllOffsets(ctx, name, at)
}

// arrive waits until all groups are on the destination.
func (g *groups) arrive(ctx context.Context, p *peer.Lockstep) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	for {
		have, err := countGroups(ctx, g.to)
		if err != nil || len(have) >= g.n {
			return err
		}
		if err := errors.Join(p.Ended(), lab.Sleep(ctx, 100*time.Millisecond)); err != nil {
			return fmt.Errorf("%d of %d groups are on the destination: %w\n%s", len(have), g.n, err, p.Tail())
		}
	}
}

// manyGroups measures from the start of Lockstep until the committed offsets of
// so many consumer groups are on the destination.
func manyGroups(ctx context.Context, l *lab.Lab, profile string, n int) (v map[string]float64, err error) {
	err = withGroups(ctx, l, n, func(g *groups) error {
		began := time.Now()
		p, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{
			Topics:  []string{groupTopic},
			Profile: profile,
			Extra:   "groups: {interval: 1s}",
		})
		if err != nil {
			return err
		}
		defer p.End()
		if err := g.arrive(ctx, p); err != nil {
			return err
		}
		u, err := p.Usage()
		v = map[string]float64{"seconds": time.Since(began).Seconds(), "cpu_s": u.CPU.Seconds(), "rss_mb": float64(u.Peak) / 1e6}
		return err
	})
	return v, err
}

func countGroups(ctx context.Context, adm *kadm.Client) (names []string, err error) {
	all, err := adm.ListGroups(ctx)
	if err != nil {
		return nil, fmt.Errorf("list groups: %w", err)
	}
	for _, g := range all.Groups() {
		if strings.HasPrefix(g, groupPrefix) {
			names = append(names, g)
		}
	}
	return names, nil
}

func deleteGroups(ctx context.Context, adm *kadm.Client) error {
	names, err := countGroups(ctx, adm)
	if err != nil || len(names) == 0 {
		return err
	}
	_, err = adm.DeleteGroups(ctx, names...)
	return err
}
