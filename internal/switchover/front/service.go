package front

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Options configures a [Service], which opens and shuts an instance's fronts during switches.
type Options struct {
	Logger *slog.Logger
	// Dir is a folder that outlasts the process, or "". A file there lets a restarted instance pass clients to the source while the ledger
	// can't be read (restart_file.go).
	//
	// StayRegistered is required if Dir is set. The service calls it at a shutdown that leaves such a file behind. It must keep the
	// instance registered in the ledger, so that switches still wait for the instance.
	Dir            string
	StayRegistered func()
	// Promise says until when the fronts may serve clients. It is nil if the instance has promised nothing.
	Promise *ledger.Promise
	// WatchWrites begins to collect the topics that this instance's clients change on a cluster. The function that it returns ends the
	// collection and returns the topics. WatchWrites may be nil.
	WatchWrites func(epoch.Side) func() ledger.Touched
	// Passed counts the records that this instance's clients have sent to a cluster. If it is nil, no check looks for producers that bypass
	// the fronts.
	Passed func(context.Context, epoch.Side) (ledger.Passed, error)
}

// rules is the part of the fronts' control that depends on the kind of installation, such as deciding to which cluster a front passes
// clients. One implementation is for an installation with one ledger, and the other for an installation with two.
type rules interface {
	// Driven returns the sorted names of the mirrors and waves whose switches this instance takes part in.
	Driven() []string
	decide(sites.Facts) sites.Decision
	// attend writes the front's acknowledgements of a mirror's switch states to one cluster's ledger. It is called once that ledger has
	// been read.
	attend(context.Context, *driver, *routing.Service)
	// refuses reports whether the instance declines to take part in the switch that has the given state.
	refuses(ledger.Switch) bool
	splitOffWave(ctx context.Context, h *routing.Service, wave, mirror string) error
	// doWithoutLedger lets the fronts serve clients before the ledger has been read, where that is safe. It is called once, when the
	// instance starts.
	doWithoutLedger(context.Context)
	// warnIfShut may log a warning if c says that the front passes clients to neither cluster. It is called for each new c, and ctx ends
	// when c is replaced.
	warnIfShut(ctx context.Context, mirror string, c sites.Decision)
}

// Service opens and shuts all fronts of this instance according to the switch states in the ledgers. It runs one driver for each mirror or
// wave, and is safe for concurrent use.
type Service struct {
	*switchover.ClusterPair
	rules
	o       Options
	routers [2]*routing.Service
	second  *routing.Service

	drivers atomic.Pointer[[]*driver] // the whole mirror's driver comes first; only Run replaces the list
	// allNames has the names of all known mirrors and waves, for finding out where their clients are. It includes the waves that are in a
	// ledger but not in this instance's configuration file. Otherwise the result would depend on that file.
	allNames        atomic.Pointer[[]string]
	ledgerWasRead   bool         // ledgerWasRead means that the ledger of s.second had already been read when updateDrivers last ran.
	sourceOverrides sync.Map     // maps a mirror's name to its [sites.Facts].SourceOverride
	restartFileLock ctxsync.Lock // serialises the changes of the restart files
}

func newService(routers [2]*routing.Service, o Options, under func(*Service) rules) *Service {
	s := &Service{ClusterPair: routers[sites.Second].ClusterPair, o: o, routers: routers, second: routers[sites.Second]}
	s.rules = under(s)
	s.drivers.Store(new([]*driver))
	s.updateDrivers()
	return s
}

// Run takes part in the switches until ctx ends. It may be called before any ledger has been read.
func (s *Service) Run(ctx context.Context) {
	defer s.closeRestartFiles()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.doWithoutLedger(ctx) })
	for more := true; more; {
		wait := s.changeWaiter(ctx, s.second.LayoutChanged())
		for _, d := range s.updateDrivers() {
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

// updateDrivers creates a driver for each current mirror and wave that needs one, and ends the drivers that are outdated. It returns the
// current drivers.
func (s *Service) updateDrivers() (all []*driver) {
	fronts := s.second.AllFronts()
	read := s.ledgerWasRead
	s.ledgerWasRead = s.second.View.Ready()
	names := s.Driven()
	for _, name := range names {
		d := s.driver(name)
		if isWave := s.second.IsWave(name); d == nil || d.front != fronts[name] || d.wave != isWave {
			d = newDriver(s, name, fronts[name], isWave)
			// A new driver may track the writes of the next switch only if it can't have missed the beginning of that switch. That is
			// certain here if the instance has no front for this name, and the ledger showed no switch for it at the previous update.
			d.writes.sawNoSwitch = read && d.front == nil && s.driver(name) == nil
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
	s.allNames.Store(new(slices.Compact(slices.Sorted(slices.Values(names)))))
	return all
}

// driver returns the object that controls this instance's front of the named mirror or wave, or nil.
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

// changeWaiter returns a function that waits for the next change of any switch's state, counted from the call of changeWaiter. That
// function also returns when wakeUp fires, or after RetryPause. Its result is false if ctx has ended.
func (s *Service) changeWaiter(ctx context.Context, wakeUp <-chan struct{}) func() bool {
	var changed [2]<-chan struct{}
	for h := range s.Ledgers {
		changed[h.Cluster] = h.View.SwitchChanged()
	}
	return func() bool {
		select {
		case <-changed[sites.First]:
		case <-changed[sites.Second]:
		case <-wakeUp:
		case <-time.After(switchover.RetryPause):
		case <-ctx.Done():
		}
		return ctx.Err() == nil
	}
}
