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
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Options holds the settings with which a [Syncer] creates and updates one mirror's topics on the destination. All fields except
// DeleteAfter, UndoFor, Begin and IsSiblingWave are required.
type Options struct {
	Name        string
	Client      *kgo.Client // the client for the source
	Filter      *topicrules.TopicFilter
	Rules       topicrules.Rules
	Replicas    int16         // the replication factor of new topics; -1 means the same as on the source
	Refresh     time.Duration // the time between two syncs
	RetryMin    time.Duration // the first pause after a sync that has failed
	DeleteAfter time.Duration // how long the copy of a deleted topic is kept; 0 means for ever
	UndoFor     time.Duration // how long the copy of a deleted topic is hidden before it is deleted; 0 means that it stays visible
	Begin       *BeginAt      // nil means that copies begin at the source's log start
	// IsSiblingWave reports whether the given name is another wave of this mirror. The ledger stores each wave under a mirror name of its
	// own. A topic may move from one wave to another, but not to an unrelated mirror.
	IsSiblingWave func(mirror string) bool
}

// Host is the interface through which a [Syncer] calls the mirror that it belongs to. The Syncer uses it to list the source's topics, and
// to report the results of each sync. Only TakeSnapshot may block.
type Host interface {
	// TakeSnapshot fetches the source's topics and their configs.
	TakeSnapshot(ctx context.Context) (*Snapshot, error)
	// SyncStarted is called when a sync begins with the snapshot l, after l was verified to come from the right cluster.
	SyncStarted(l *Snapshot)
	// Synced is called when a sync has ended, unless the sync had nothing to do. After an error, the next sync follows within retry.
	Synced(err error, retry time.Duration)
	// Failed notifies the mirror that a topic can't be mirrored, and gives the reason. It is also called, with failed set to false, when
	// that problem has ended.
	Failed(topic, reason string, failed bool)
	// Warn replaces the warnings about configs, by topic.
	Warn(map[string][]string)
	// Appended returns how many bytes and offsets this instance has mirrored into a partition.
	Appended(topic string, partition int32) (bytes, offsets int64)
}

// SourceLedger is the interface for reading the source cluster's own ledger, which exists if another Lockstep serves the source. A [Syncer]
// reads it to learn, for example, whether the source mirrors a topic from this cluster.
type SourceLedger interface {
	// Followed returns this instance's copy of the source's ledger, without sending a request. view is nil until the instance has begun to
	// read that ledger. proxied is true if the source is reached through a Lockstep.
	Followed() (view *ledger.View, proxied bool)
	// Sync waits, with a timeout, until view contains everything that was written before since.
	Sync(ctx context.Context, view *ledger.View, since time.Time) (ledger.SyncedView, error)
	// Record returns a partition's state in the source's ledger, as of the time since or later.
	Record(ctx context.Context, topic string, partition int32, since time.Time) epoch.SourceRecord
}

// State is the published result of a mirror's latest topic sync: each selected topic, with its copy on the destination or its error. The
// mirror reads the State to decide which partitions to copy. A State is never modified after it is published.
type State struct {
	Cluster string            // the source's cluster id; empty before the source's first response
	Topics  map[string]*Topic // the selected topics of the newest successful sync
	At      time.Time         // when that sync began
	Err     error             // the error of the latest sync as a whole
	// Unproxied has the source's topics that are themselves copies made by Lockstep. It is empty unless this mirror reads directly from the
	// source's brokers.
	Unproxied map[string]bool

	skipped           map[string]string
	originals         map[ledger.ID]bool      // the result of originalsDue at that sync
	deletionsUnstored bool                    // a deletion on the source has yet to be stored in the ledger
	owned             [ledger.Partitions]bool // the ledger partitions that this instance owned when that sync began
	snapshot          *Snapshot               // the snapshot that the sync used
}

// Topic is the result of a sync for one selected topic: the topic's metadata and configs on the source, its copy on the destination, and
// any error that keeps it from being mirrored.
type Topic struct {
	Source  kadm.TopicDetail
	Configs topicrules.Configs // the configs of the source's topic
	Dest    *Copy              // nil if the destination's topic is not ready
	Err     error

	// stopped is true if the topic was STOPPED when this result was made. A STOPPED topic has already been copied. So if a later ledger
	// entry says that copying has not begun, that entry belongs to a newer topic with this name.
	stopped       bool
	failbackErr   error          // why a STOPPED topic can't fail back
	missingSince  time.Time      // when the source's topic list first lacked the topic; zero while the topic is listed
	takenOver     map[int32]bool // partitions that contained records before they had a ledger entry
	configSync    configSync
	warnings      []string // warnings about configs that differ from the source's
	segmentNotice string   // a message if segment.bytes was raised
}

// Copy describes a destination topic that is ready for the mirror's writes. It has the topic's id and the configs that the mirror needs to
// copy records into the topic.
type Copy struct {
	ID         kadm.TopicID
	Compacted  bool
	KeepsTombs time.Duration      // the source's delete.retention.ms
	Configs    topicrules.Configs // nil if unknown
}

// Syncer is the component that keeps the destination's topics in line with the topics of one mirror's source. In each periodic pass, called
// a sync, it creates topics, adds partitions, copies configs and handles deletions.
type Syncer struct {
	o            Options
	local        *Local
	host         Host
	sourceLedger SourceLedger
	src, dst     *kadm.Client
	log          *slog.Logger

	state           atomic.Pointer[State] // only Run's goroutine replaces it
	begin           beginState            // only a sync uses it
	rounds          jobs.Rounds
	resync          jobs.WakeChan
	retryPending    jobs.WakeChan
	configsWanted   jobs.WakeChan
	awaitingConfigs sync.Map // maps a topic to the time since which a partition has been waiting for the topic's configs
	firstSnapshot   chan snapshotResult
}

// maxConcurrentTopics is how many topics are processed at the same time.
const maxConcurrentTopics = 16

// NewSyncer returns the Syncer for a mirror, and registers it with lc. NewSyncer must be called before [Local.Run].
func (lc *Local) NewSyncer(o Options, host Host, theirs SourceLedger) *Syncer {
	s := &Syncer{
		o:             o,
		local:         lc,
		host:          host,
		sourceLedger:  theirs,
		src:           kadm.NewClient(o.Client),
		dst:           kadm.NewClient(lc.Client),
		log:           lc.Logger.With("mirror", o.Name),
		resync:        make(jobs.WakeChan, 1),
		retryPending:  make(jobs.WakeChan, 1),
		configsWanted: make(jobs.WakeChan, 1),
		firstSnapshot: make(chan snapshotResult, 1),
	}
	s.state.Store(&State{})
	lc.syncers = append(lc.syncers, s)
	return s
}

// State returns the latest published result of the syncs. It takes no lock.
func (s *Syncer) State() *State { return s.state.Load() }

func (s *Syncer) publish(change func(*State)) {
	next := *s.State()
	change(&next)
	s.state.Store(&next)
}

// Names returns the selected topics, sorted.
func (s *Syncer) Names() []string { return sortedKeys(s.State().Topics) }

// Deleted reports whether an operator's command has deleted the mirror. A deleted mirror copies nothing.
func (s *Syncer) Deleted() bool {
	return wavenote.Deleted(s.local.View, s.o.Name)
}

// RequestSync requests a sync with a new snapshot of the source, and doesn't wait for it.
func (s *Syncer) RequestSync() { s.resync.Wake() }

// OwnershipGained notifies the Syncer that this instance may have become responsible for more partitions. The Syncer then retries the
// topics that are waiting for their partitions' ledger entries, and reuses its last list of the source's topics for that.
func (s *Syncer) OwnershipGained() { s.retryPending.Wake() }

// PartitionRegistered notifies the Syncer that another instance has written a ledger entry for a new topic. If the last sync left that
// topic waiting for ledger entries, the Syncer retries the topic.
func (s *Syncer) PartitionRegistered(topic string) {
	if t := s.State().Topics[topic]; t != nil && errors.Is(t.Err, ErrPending) {
		s.retryPending.Wake()
	}
}

// SyncNow fetches the source's topics, updates the destination's topics to match, and waits until that has ended. It returns the error of
// the update as a whole, while [Syncer.Err] returns the errors of single topics.
//
// A new topic may not be ready when SyncNow returns. Each instance must first run such an update too, to write the ledger entries of its
// own partitions.
func (s *Syncer) SyncNow(ctx context.Context) error { return s.rounds.WakeAndWait(ctx, s.resync) }

// FirstSyncDone returns a channel that is closed when the first sync ends. It returns nil if the first sync has already ended.
func (s *Syncer) FirstSyncDone() <-chan struct{} {
	if requestedAt, next, _ := s.rounds.Newest(); requestedAt.IsZero() {
		return next
	}
	return nil
}

// snapshotResult is the outcome of one attempt to list the source's topics and configs: the snapshot or the error, and the time of the
// attempt.
type snapshotResult struct {
	*Snapshot
	requestedAt time.Time // when the attempt began, whether or not it succeeded
	err         error
}

func (s *Syncer) takeSnapshot(ctx context.Context) snapshotResult {
	ctx, cancel := transit.WithTimeout(ctx, SyncTimeout, s.o.Client)
	defer cancel()
	requestedAt := time.Now()
	l, err := s.host.TakeSnapshot(ctx)
	return snapshotResult{l, requestedAt, err}
}

// PrefetchSnapshot fetches the source's topics and their configs, for the first pass of [Syncer.Run]. It must be called exactly once, and
// may be called before the ledger has been read.
func (s *Syncer) PrefetchSnapshot(ctx context.Context) { s.firstSnapshot <- s.takeSnapshot(ctx) }

// Run syncs repeatedly until ctx ends. Before Run is called, the ledger must have been read, and the destination's cluster id must be
// known. A sync needs the id to check that the source is a different cluster.
func (s *Syncer) Run(ctx context.Context) {
	var last snapshotResult // may be reused by the next sync
	select {
	case last = <-s.firstSnapshot:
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
			last = s.takeSnapshot(ctx)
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
			if now := s.State(); before.Err != nil || before.snapshot != now.snapshot || !maps.Equal(before.Topics, now.Topics) {
				s.host.Synced(nil, 0)
			}
			unfinished := s.State().deletionsUnstored || s.hasTransientErrors()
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
		s.rounds.Finish(last.requestedAt, err)
		if reuseSnapshot := s.awaitNextSync(ctx, last.Snapshot, tick.C, again); !pending || !reuseSnapshot {
			last = snapshotResult{}
		}
	}
}

// awaitNextSync waits until the destination's topics must be updated again. It reports whether that update may reuse l, the last fetched
// list of the source's topics and configs. l may be nil.
func (s *Syncer) awaitNextSync(ctx context.Context, l *Snapshot, tick, again <-chan time.Time) (reuseSnapshot bool) {
	for {
		select {
		case <-s.configsWanted:
			if s.syncConfigsOnly(ctx, l) {
				continue
			}
		case <-again:
			return true
		case <-s.retryPending:
			return true
		case <-tick:
		case <-s.resync:
		case <-ctx.Done():
		}
		return false
	}
}

func (s *Syncer) reusable(l *Snapshot) bool {
	switch {
	case l == nil, time.Since(l.Began) > SnapshotTTL:
		return false
	case l.hasUnknownTopic():
		return false // A listed topic was unknown a moment later. Only a new snapshot can tell whether it exists.
	}
	return !s.clientsLeftSince(l.Listed)
}

// Cluster returns the source's cluster id, or "" while the id is unknown.
func (s *Syncer) Cluster() string { return s.State().Cluster }
