package topics

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Options are one mirror's settings. All but DeleteAfter, Begin and Kin are required.
type Options struct {
	Name        string
	Client      *kgo.Client // of the source
	Filter      *topicrules.TopicFilter
	Rules       topicrules.Rules
	Replicas    int16         // -1: as on the source
	Refresh     time.Duration // between two syncs
	RetryMin    time.Duration // the first pause after a sync that has failed
	DeleteAfter time.Duration // 0: the source's deletions don't follow
	Begin       *Begin        // nil: at the source's log start
	// Kin reports whether another name in the ledger is that of a wave of the same mirror. Topics change hands between those.
	Kin func(mirror string) bool
}

// Host is what a [Syncer] needs of its mirror. Only Look may block.
type Host interface {
	// Look asks the source for its topics.
	Look(ctx context.Context) (*Snapshot, error)
	// Accepted says that a look is of the right cluster, and that a sync begins with it.
	Accepted(l *Snapshot)
	// Synced says that a sync has ended, unless it had nothing to do. After an error the next one follows within retry.
	Synced(err error, retry time.Duration)
	// Failed says that a topic has begun or ceased to be refused.
	Failed(topic, reason string, failed bool)
	// Warn replaces the warnings about configs, by topic.
	Warn(map[string][]string)
	// Appended returns how many bytes and offsets this instance has mirrored into a partition.
	Appended(topic string, partition int32) (bytes, offsets int64)
}

// SourceLedger is the ledger of a Lockstep in front of the source.
type SourceLedger interface {
	// Followed returns what is known without a request. view is nil until that ledger is being read.
	Followed() (view *ledger.View, proxied bool)
	// Sync is that of the view, with a limit.
	Sync(ctx context.Context, view *ledger.View, since time.Time) (ledger.SyncedView, error)
	// Record returns a partition's record as of since or later.
	Record(ctx context.Context, topic string, partition int32, since time.Time) epoch.SourceRecord
}

// Snapshot is a snapshot of the source's topics and their configs.
type Snapshot struct {
	Began, Listed time.Time // when the look began, and when the topic list arrived
	Cluster       string
	Metadata      *ask.Picture                // of the selected topics
	Found         map[string]kadm.TopicDetail // the topics that are selected
	Left          map[string]string           // why each included topic that is not selected was left out
	Bare          map[string]bool             // the source's own mirror topics, if its proxy is bypassed
	Configs       map[string]topicrules.Configs
}

// LookGood is how long a look is reused for topics that wait for ledger records or for their configs.
const LookGood = 15 * time.Second

// State is what the syncs have found. Nothing in it changes after it was returned.
type State struct {
	Cluster string            // the source's id; empty before the first answer
	Topics  map[string]*Topic // the selected topics of the newest successful sync
	At      time.Time         // when that sync began
	Err     error             // of the newest sync as a whole
	Bare    map[string]bool   // as in [Snapshot]

	left      map[string]string
	originals map[ledger.ID]bool      // as that sync found them: see originalsDue
	unnoted   bool                    // see followDeletions
	owned     [ledger.Partitions]bool // when that sync began
	look      *Snapshot               // by which it went
}

// Topic is a topic as a sync left it.
type Topic struct {
	Source  kadm.TopicDetail
	Configs topicrules.Configs // of the source's topic
	Dest    *Copy              // nil: not ready
	Err     error

	rested   bool           // the topic was STOPPED, so a record that has not begun is about a later one
	barred   error          // why a STOPPED topic can't be started
	missed   time.Time      // when a look first lacked the topic; zero while it is listed
	taken    map[int32]bool // partitions that held records before they had a ledger record
	fit      configFit
	warnings []string // about configs that do not follow the source
	raised   string   // says that segment.bytes was raised
}

// Copy is the destination's side of a topic that is ready for writes.
type Copy struct {
	ID         kadm.TopicID
	Compacted  bool
	KeepsTombs time.Duration      // the source's delete.retention.ms
	Configs    topicrules.Configs // nil if unknown
}

// Syncer makes the destination's topics fit those of one mirror's source.
type Syncer struct {
	o        Options
	local    *Local
	host     Host
	theirs   SourceLedger
	src, dst *kadm.Client
	log      *slog.Logger

	state  atomic.Pointer[State] // only Run's goroutine replaces it
	begin  beginning             // only a sync uses it
	rounds jobs.Rounds
	resync jobs.Wake
	gained jobs.Wake
	refits jobs.Wake
	unfit  sync.Map // since when a partition has waited for its configs, by topic
	ahead  chan lookResult
}

// atOnce is how many topics are worked on at the same time.
const atOnce = 16

// NewSyncer adds a mirror. It must be called before [Local.Run].
func (lc *Local) NewSyncer(o Options, host Host, theirs SourceLedger) *Syncer {
	s := &Syncer{
		o:      o,
		local:  lc,
		host:   host,
		theirs: theirs,
		src:    kadm.NewClient(o.Client),
		dst:    kadm.NewClient(lc.Client),
		log:    lc.Logger.With("mirror", o.Name),
		resync: make(jobs.Wake, 1),
		gained: make(jobs.Wake, 1),
		refits: make(jobs.Wake, 1),
		ahead:  make(chan lookResult, 1),
	}
	s.state.Store(&State{})
	lc.syncers = append(lc.syncers, s)
	return s
}

// State returns what the syncs have found so far. It takes no lock.
func (s *Syncer) State() *State { return s.state.Load() }

func (s *Syncer) publish(change func(*State)) {
	next := *s.State()
	change(&next)
	s.state.Store(&next)
}

// Names returns the selected topics, sorted.
func (s *Syncer) Names() []string { return sortedKeys(s.State().Topics) }

// Deleted reports whether a verb has deleted the mirror. It mirrors nothing then.
func (s *Syncer) Deleted() bool {
	return wavenote.Deleted(s.local.View, s.o.Name)
}

// Soon asks for a sync with a new look at the source, and doesn't wait.
func (s *Syncer) Soon() { s.resync.Wake() }

// Gained says that this instance may own more ledger partitions. Topics that wait for them need no new look.
func (s *Syncer) Gained() { s.gained.Wake() }

// Recorded says that another instance has written a record of a new topic, for which this one may be waiting.
func (s *Syncer) Recorded(topic string) {
	if t := s.State().Topics[topic]; t != nil && errors.Is(t.Err, ErrPending) {
		s.gained.Wake()
	}
}

// Now lists the source's topics and waits until the destination has been made to fit them. It returns the error of the
// sync as a whole; [Syncer.Err] has those of single topics. A new topic stays pending until every instance has synced,
// because each one writes the records of its own partitions.
func (s *Syncer) Now(ctx context.Context) error { return s.rounds.Another(ctx, s.resync) }

// First returns a channel that is closed when the first sync ends, or nil if it has ended.
func (s *Syncer) First() <-chan struct{} {
	if asked, next, _ := s.rounds.Newest(); asked.IsZero() {
		return next
	}
	return nil
}

// lookResult is the outcome of one look at the source.
type lookResult struct {
	*Snapshot
	asked time.Time // when the look began, whether or not it succeeded
	err   error
}

func (s *Syncer) look(ctx context.Context) lookResult {
	ctx, cancel := transit.WithTimeout(ctx, SyncLimit, s.o.Client)
	defer cancel()
	asked := time.Now()
	l, err := s.host.Look(ctx)
	return lookResult{l, asked, err}
}

// LookAhead takes the look for the first sync. It must be called once, and may come before the ledger has been read.
func (s *Syncer) LookAhead(ctx context.Context) { s.ahead <- s.look(ctx) }

// Run syncs until ctx ends. The ledger must have been read, and the destination's id must be known, because it shows
// whether the source is the same cluster.
func (s *Syncer) Run(ctx context.Context) {
	var last lookResult // may be reused by the next sync
	select {
	case last = <-s.ahead:
	case <-ctx.Done():
		return
	}
	var guarding sync.WaitGroup
	defer guarding.Wait()
	guarding.Go(func() { s.guardConfigs(ctx) })
	tick := time.NewTicker(s.o.Refresh)
	defer tick.Stop()
	pauses := backoff.New(s.o.RetryMin, s.o.Refresh)
	for ctx.Err() == nil {
		if last.err == nil && !s.reusable(last.Snapshot) {
			last = s.look(ctx)
		}
		err := last.err
		before := s.State()
		if err == nil {
			err = s.sync(ctx, last.Snapshot)
		}
		s.publish(func(st *State) { st.Err = err })
		var again <-chan time.Time
		pending := false
		switch {
		case ctx.Err() != nil:
		case err != nil:
			retry := pauses.Next()
			s.host.Synced(err, retry)
			again = time.After(retry)
		default:
			if now := s.State(); before.Err != nil || before.look != now.look || !maps.Equal(before.Topics, now.Topics) {
				s.host.Synced(nil, 0)
			}
			unfinished := s.State().unnoted || s.interrupted()
			if !unfinished {
				pauses.Reset()
			}
			pending = s.Pending()
			if pending {
				again = time.After(PendingPause)
			} else if unfinished {
				again = time.After(pauses.Next())
			}
		}
		s.rounds.Finish(last.asked, err)
		if sameLook := s.await(ctx, last.Snapshot, tick.C, again); !pending || !sameLook {
			last = lookResult{}
		}
	}
}

// await returns when the next sync is due, and reports whether a look that is reusable will do. l may be nil.
func (s *Syncer) await(ctx context.Context, l *Snapshot, tick, again <-chan time.Time) (sameLook bool) {
	for {
		select {
		case <-s.refits:
			if s.refit(ctx, l) {
				continue
			}
		case <-again:
			return true
		case <-s.gained:
			return true
		case <-tick:
		case <-s.resync:
		case <-ctx.Done():
		}
		return false
	}
}

func (s *Syncer) reusable(l *Snapshot) bool {
	return l != nil && time.Since(l.Began) <= LookGood && !s.overtaken(l.Listed)
}

// Cluster returns the source's id, or "" while that is unknown.
func (s *Syncer) Cluster() string { return s.State().Cluster }
