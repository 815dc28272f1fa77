package front

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Options configures a [Service].
type Options struct {
	Logger *slog.Logger
	// Dir is a folder that outlasts the process, or ""; see restart_file.go. With it, StayRegistered must keep the instance from
	// deregistering at its end.
	Dir            string
	StayRegistered func()
	// WatchWrites collects what this instance's clients change on a side, until its result is called. It may be nil.
	WatchWrites func(epoch.Side) func() ledger.Touched
	// Passed counts what this instance's clients have sent to a side. Without it, no check looks for writers past the fronts.
	Passed func(context.Context, epoch.Side) (ledger.Passed, error)
}

// rules is what differs between one ledger and two.
type rules interface {
	// Driven returns the mirrors and waves that need a driver, sorted.
	Driven() []string
	decide(sites.Facts) sites.Course
	// attend does a driver's work in a ledger that has been read, and refuses says which attempts there it takes no part in.
	attend(context.Context, *driver, *routing.Service)
	refuses(ledger.Switch) bool
	cutOut(ctx context.Context, h *routing.Service, wave, mirror string) error
	// doWithoutLedger runs from the instance's start on, and warnIfShut for as long as a course lasts.
	doWithoutLedger(context.Context)
	warnIfShut(ctx context.Context, mirror string, c sites.Course)
}

// Service runs the drivers. It is safe for concurrent use.
type Service struct {
	*switchover.Pair
	rules
	o      Options
	halves [2]*routing.Service
	second *routing.Service

	drivers atomic.Pointer[[]*driver] // the whole mirror's first; only Run replaces them
	// named has their names, and those of the waves that only a ledger knows. Where clients are must not depend on one file.
	named    atomic.Pointer[[]string]
	read     bool      // the second ledger had been read when they were last arranged
	vouchers sync.Map  // a mirror's name to its [sites.Facts].Voucher
	proving  turn.Turn // orders the changes of the proofs
}

func newService(halves [2]*routing.Service, o Options, under func(*Service) rules) *Service {
	s := &Service{Pair: halves[sites.Second].Pair, o: o, halves: halves, second: halves[sites.Second]}
	s.rules = under(s)
	s.drivers.Store(new([]*driver))
	s.arrange()
	return s
}

// Run takes part in the switches until ctx ends. It needs no ledger to be ready.
func (s *Service) Run(ctx context.Context) {
	defer s.leaveProofs()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.doWithoutLedger(ctx) })
	for more := true; more; {
		wait := s.await(ctx, s.second.Arranged())
		for _, d := range s.arrange() {
			if d.end == nil {
				running, stop := context.WithCancel(ctx)
				ended := make(chan struct{})
				d.end = func() {
					stop()
					<-ended
				}
				wg.Go(func() {
					defer close(ended)
					d.run(running)
				})
			}
		}
		more = wait()
	}
}

// arrange makes the drivers fit the layout, and ends those that don't.
func (s *Service) arrange() (all []*driver) {
	fronts := s.second.AllFronts()
	read := s.read
	s.read = s.second.View.Ready()
	names := s.Driven()
	for _, name := range names {
		d := s.driver(name)
		if isWave := s.second.IsWave(name); d == nil || d.front != fronts[name] || d.wave != isWave {
			d = newDriver(s, name, fronts[name], isWave)
			d.watch.settled = read && d.front == nil && s.driver(name) == nil // the ledger had no state then
		}
		all = append(all, d)
		if name == s.Whole {
			all[0], all[len(all)-1] = d, all[0]
		}
	}
	for _, d := range *s.drivers.Load() {
		if d.end != nil && !slices.Contains(all, d) {
			d.end()
		}
	}
	s.drivers.Store(&all)
	for h := range s.Ledgers {
		for _, n := range wavenote.WaveNote.All(h.View) {
			names = append(names, n.ID)
		}
	}
	s.named.Store(new(slices.Compact(slices.Sorted(slices.Values(names)))))
	return all
}

// driver returns that of a mirror or a wave, or nil.
func (s *Service) driver(name string) *driver {
	for _, d := range *s.drivers.Load() {
		if d.mirror == name {
			return d
		}
	}
	return nil
}

// IsOpen reports whether a front passes requests on.
func (s *Service) IsOpen(name string) bool {
	d := s.driver(name)
	return d != nil && d.open.Load()
}

// await returns a function that waits until a switch has changed since, until who has news, or for a pause. That
// function returns false if ctx has ended.
func (s *Service) await(ctx context.Context, who <-chan struct{}) func() bool {
	var changed [2]<-chan struct{}
	for h := range s.Ledgers {
		changed[h.Cluster] = h.View.SwitchChanged()
	}
	return func() bool {
		select {
		case <-changed[sites.First]:
		case <-changed[sites.Second]:
		case <-who:
		case <-time.After(switchover.RetryPause):
		case <-ctx.Done():
		}
		return ctx.Err() == nil
	}
}
