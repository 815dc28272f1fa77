package cutover

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/admin"
	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/sites"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/verdict"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Options configures a [Service]. The fields up to Logger are required, and Fronts may be empty.
type Options struct {
	ID      string // of this instance
	View    *ledger.View
	Writer  *ledger.Writer
	Control *control.Service
	Fronts  map[string]Front // by mirror
	// Drain returns when the writes to mirror topics that began before the call have ended.
	Drain func(context.Context) error
	// Echoes reports whether a mirror's source copies a topic from here, by its ledger as read after since.
	Echoes func(ctx context.Context, mirror, topic string, since time.Time) bool
	Logger *slog.Logger
	// ReadAhead prepares the stop of a mirror's partitions on this instance.
	ReadAhead func(ctx context.Context, mirror string)
	// Dir is a folder that outlasts the process; see proof.go. With it, StayRegistered must keep the instance from
	// deregistering at its end.
	Dir            string
	StayRegistered func()
	// Split puts a selection into effect on its mirror's front, and returns the fronts of the waves.
	Split func(*waves.Selection) map[string]Front
	// Uses is where the fronts note what their clients do.
	Uses *waves.Table
	// SettleGroups returns when the mirrors have ended their commits for groups that are behind a sibling's fence.
	SettleGroups func(context.Context) error
}

// Mirror is a mirror of this instance's configuration.
type Mirror struct {
	Clusters
	SourceOptions []kgo.Opt        // from which the service makes Clusters.Source when it first needs it
	Bootstrap     []string         // of the source
	Watch         time.Duration    // how long the source is watched after a stop
	BumpStep      int32            // of the mirror
	Peer          *Peer            // nil if no Lockstep in front of the source takes part
	Waves         *waves.Selection // of the whole mirror, if this is one of its waves; it may be nil
	Judge         Judge            // nil if no topic can be protected
	// Gates examines whether clients can move from the source to the destination.
	Gates func(context.Context, Clusters) []Gate
}

// Service runs this instance's part of all switches. It is safe for concurrent use.
type Service struct {
	o        Options
	attempts chan *attempt // to Run, which owns their goroutines
	pair     *Pair         // nil unless this is a half of one
	cluster  sites.Cluster // its place there
	progress atomic.Pointer[func(mirror string) verdict.Progress]

	ruling   sync.Mutex // orders the changes of the fronts' rules
	proving  turn.Turn  // orders the changes of their proofs
	layout   atomic.Pointer[layout]
	arranged chan struct{} // tells Run of a new layout
	watching atomic.Bool
	told     atomic.Pointer[told]

	mu      sync.Mutex
	mirrors map[string]*Mirror
	driven  map[string]*attempt // the newest attempt that this instance has begun, by mirror
	checks  map[string]checked
	asleep  map[string]sleepers
	open    map[string]bool // whether each front passes requests on
}

// New returns a service, which does nothing until Run.
func New(o Options) *Service {
	s := &Service{
		o: o, attempts: make(chan *attempt), arranged: make(chan struct{}, 1),
		driven: map[string]*attempt{}, checks: map[string]checked{}, open: map[string]bool{}, asleep: map[string]sleepers{},
	}
	s.layout.Store(&layout{fronts: o.Fronts})
	return s
}

// SetMirrors replaces the mirrors, and closes the source clients of the previous ones.
func (s *Service) SetMirrors(mirrors map[string]*Mirror) {
	for name, m := range mirrors {
		if s.pair != nil {
			m.Peer = &Peer{half: s.other(), Mirror: name}
		}
		m.Restarts = func(p *ledger.Partition) bool { return s.o.View.Switch(name).Restarts(p.Mark()) }
		m.Progress = func() verdict.Progress { return s.progressOf(name) }
	}
	s.mu.Lock()
	old := s.mirrors
	s.mirrors = mirrors
	clear(s.checks)
	s.mu.Unlock()
	s.ruling.Lock()
	s.arrange()
	s.ruling.Unlock()
	for _, m := range old {
		if m.Source != nil {
			m.Source.Close()
		}
	}
}

func (s *Service) mirror(name string) (_ *Mirror, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.mirrors[name]; m != nil {
		if m.Source == nil {
			m.Source, err = kgo.NewClient(m.SourceOptions...)
		}
		return m, err
	}
	return nil, &control.Error{Kind: control.NotFound, Cause: fmt.Sprintf("this instance has no mirror %q", name), Remedy: "`lockstep list` names the mirrors"}
}

// Run takes part in the switches until ctx ends. The view must be ready.
func (s *Service) Run(ctx context.Context) {
	defer s.leaveProofs()
	var wg sync.WaitGroup
	defer wg.Wait()
	inherited := map[string]int64{}
	for _, mirror := range s.o.View.Switched() {
		inherited[mirror] = s.o.View.Switch(mirror).Seq
	}
	wg.Go(func() { s.keepRules(ctx) })
	wg.Go(func() { (&watcher{s: s}).run(ctx) })
	all := members{}
	defer all.end()
	for {
		changed := s.o.View.SwitchChanged()
		for _, mirror := range s.joined() {
			if all.start(ctx, s, mirror) {
				wg.Go(func() { s.upkeep(ctx, mirror, inherited[mirror]) })
				wg.Go(func() { s.keepChecked(ctx, mirror) })
			}
		}
		select {
		case <-s.arranged:
		case <-changed:
		case a := <-s.attempts:
			wg.Go(func() { a.run(ctx) })
		case <-ctx.Done():
			return
		}
	}
}

// Routes returns the switch's part of the admin API.
func (s *Service) Routes() admin.Routes {
	return admin.Routes{
		"POST " + PathSwitch: admin.Action(s.Begin),
		"POST " + PathCancel: admin.Action(s.Cancel),
		"POST " + PathFollow: admin.Action(s.follow),
		"GET " + PathSwitch: admin.Query(func(_ context.Context, q url.Values) (*Report, error) {
			return s.Report(q.Get("mirror"))
		}),
		"GET " + PathCheck:  checkRoute(s.Check),
		"GET " + PathWaves:  admin.Query(s.proposeRoute),
		"POST " + PathWatch: admin.Action(s.Watch),
	}
}

func checkRoute(check func(context.Context, Request) (*Check, error)) http.HandlerFunc {
	return admin.Query(func(ctx context.Context, q url.Values) (*Check, error) {
		set := func(name string) bool { return q.Get(name) == "true" }
		pause, err := strconv.ParseInt(cmp.Or(q.Get("max_pause_ms"), "0"), 10, 64)
		if err != nil {
			return nil, &control.Error{Kind: control.BadRequest, Cause: "max_pause_ms is no whole number", Remedy: "give milliseconds, or leave it out"}
		}
		return check(ctx, Request{
			Mirror: q.Get("mirror"), To: q.Get("to"), MaxPauseMillis: pause, Back: set("back"), SourceLost: set("source_lost"), DiscardLocal: set("discard_local"),
		})
	})
}

// propose stores a state in this instance's name.
func (s *Service) propose(ctx context.Context, mirror string, next ledger.Switch) error {
	next.Instance = s.o.ID
	return s.o.Writer.Propose(ctx, mirror, next)
}

// giveUp ends the attempt that st belongs to, unless the state has changed since.
func (s *Service) giveUp(ctx context.Context, mirror string, st ledger.Switch, why string) error {
	st.Switch, st.Why, st.LimitMillis = st.GiveUp(), why, 0
	return s.propose(ctx, mirror, st)
}

// while runs f with a context that ends as soon as holds is false for the mirror's state.
func (s *Service) while(ctx context.Context, mirror string, holds func(ledger.Switch) bool, f func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		until(ctx, s.o.View.SwitchChanged, func() bool { return !holds(s.o.View.Switch(mirror)) })
	})
	f(ctx)
}

// eachState calls f for each state of a mirror that this instance sees, with a context that ends with that state.
func (s *Service) eachState(ctx context.Context, mirror string, f func(context.Context, ledger.Switch)) {
	for ctx.Err() == nil {
		st := s.o.View.Switch(mirror)
		s.while(ctx, mirror, func(now ledger.Switch) bool { return now.Seq == st.Seq }, func(ctx context.Context) {
			f(ctx, st)
			<-ctx.Done()
		})
	}
}

// retryPause is the time between two tries, and between two looks at what no ledger entry announces.
const retryPause = 500 * time.Millisecond

// until waits until done returns true. It returns false if ctx ends first.
func until(ctx context.Context, changes func() <-chan struct{}, done func() bool) bool {
	for {
		changed := changes()
		if done() {
			return true
		}
		select {
		case <-changed:
		case <-time.After(retryPause):
		case <-ctx.Done():
			return false
		}
	}
}
