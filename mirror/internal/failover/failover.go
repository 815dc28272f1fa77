package failover

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover/catchup"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// Options holds what a [Coordinator] needs from its instance to carry out failovers, such as access to the ledger. All fields but Unsaved
// are required.
type Options struct {
	View      *ledger.View
	Writer    *ledger.Writer
	Owned     *ownership.Store
	ClusterID func() string // returns the destination's cluster id
	Logger    *slog.Logger
	Unsaved   *UnsavedProducers
}

// Coordinator does the parts of a failover that concern many partitions or need the source, such as catching up and syncing the final
// configs. Each instance has one Coordinator for all its mirrors.
type Coordinator struct {
	Options
	mirrors []*Mirror
	saver   tableSaver     // used only by one goroutine of Run, and afterwards by Finish
	wg      sync.WaitGroup // all goroutines of Run
}

// Mirror holds the settings and components of one configured mirror that the [Coordinator] needs to fail the mirror's topics over. All
// exported fields but WatchAfterStop and Entities are required.
type Mirror struct {
	Name    string
	Refresh time.Duration // the interval between two syncs of the mirror's topics
	// WatchAfterStop is how long after a failover the former source is checked for diverged records. 0 turns the check off.
	WatchAfterStop time.Duration
	Client         *kgo.Client // a client of the source cluster
	Source         Source
	Topics         Topics
	Host           Host
	Entities       []EntitySyncer

	co    *Coordinator
	admin *kadm.Client
	log   *slog.Logger
	// idleTopics holds the topics that FindIdleTopics has found to be fully copied already. The next switch takes the set from here, and
	// skips these topics while clients wait.
	idleTopics *atomic.Pointer[idleTopics]
}

// Source is the interface through which a failover queries a mirror's source cluster for its end offsets, its topics and its ledger.
type Source interface {
	// Ends requests the high watermarks of the given partitions.
	Ends(ctx context.Context, recs []*ledger.PartitionState, wait SourceTimeouts) *SourceEnds
	// AllTopics lists all topics. If no metadata has arrived after the given duration, the brokers are dialled directly, to find out
	// whether they are down.
	AllTopics(ctx context.Context, dialAfter time.Duration) (*ask.Snapshot, error)
	// Ledger returns a copy of the source's ledger. The copy contains everything that was written before the given time.
	//
	// If the mirror connects to the source's brokers directly, and not through Lockstep, view is nil. Lockstep may still be mirroring into
	// that cluster, and bare holds the topics that are such copies.
	Ledger(ctx context.Context, since time.Time) (view *ledger.View, bare map[string]bool, err error)
	// Pool returns the pool of connections to the source's brokers.
	Pool() *conns.Pool
	// Unreachable reports whether the latest request to the source got no response. ReportFailure registers such a request.
	Unreachable() bool
	ReportFailure(err error)
}

// Topics is the part of a [topics.Syncer] that a failover needs to bring the destination's topics and their configs up to date with the
// source one last time.
type Topics interface {
	SyncNow(ctx context.Context) error
	SyncChangedConfigs(ctx context.Context, topics []string) (synced bool, missed map[string]string)
	SyncFailoverDeletions(
		ctx context.Context,
		o *ledger.FailoverOrder,
		found map[string]kadm.TopicDetail,
		maxWait time.Duration,
	) (kept map[string]string, _ error)
	Select(all kadm.TopicDetails) (found map[string]kadm.TopicDetail, left map[string]string)
	Cluster() string
	Names() []string
	Deleted() bool
	DeletedOnSource(ctx context.Context, listed kadm.TopicDetail) bool
	Err(topic string) error
	Refusal(topic string) string
	SyncsConfigs(topic string) bool
	AllStopped(topic string) bool
}

// EntitySyncer copies one kind of settings, either the groups' configs or the client quotas, from the source to the destination until the
// mirror fails over.
type EntitySyncer interface {
	Kind() string
	// Follow keeps the settings in sync until ctx ends.
	Follow(ctx context.Context)
	// FinalSync does the last sync before a failover. It returns no error for a setting that the destination refuses permanently, because a
	// retry would fail too, and Lockstep's checks have already warned about that setting.
	FinalSync(ctx context.Context) error
}

// Host is the interface through which a failover accesses a running mirror on this instance: its partitions, and its syncs of groups and
// ACLs.
type Host interface {
	// Partition returns nil unless the partition runs on this instance.
	Partition(topic string, partition int32) Partition
	// Partitions returns the partitions that have work to do, such as a pending command.
	Partitions() []Partition
	// Changed returns the partitions that have changed since the last call with this cursor, and advances the cursor. The second result is
	// true if this instance has ceased to mirror some partition.
	Changed(since *active.Cursor) (_ []Partition, lost bool)
	// NeedsCompactionRestart reports whether any partition is still being mirrored under its topic's former cleanup.policy. The mirroring
	// of such a partition must be restarted, and NeedsCompactionRestart requests that restart.
	NeedsCompactionRestart() bool
	// SyncFinalACLs syncs the ACLs if they differ between the clusters.
	SyncFinalACLs(ctx context.Context) error
	// CompareRetention compares what the two clusters retain, and so updates the result of Trimmed. It returns within seconds.
	CompareRetention(ctx context.Context)
	// Trimmed returns the topics in which the destination has already deleted records that the source still has.
	Trimmed() map[string]bool
	// Checkpoint begins to write the partitions' changed mirroring positions to the ledger.
	Checkpoint(ctx context.Context)
	// CompleteGroups syncs the groups' offsets one last time during a switch. It covers parts, which are fully copied, and the topics in
	// idle, which were fully copied even before the clients had to wait. It returns nil if the mirror syncs no groups.
	CompleteGroups(ctx context.Context, parts []Partition, idle map[string]bool) (*groups.SwitchSyncResult, error)
	// ExpectFailovers announces that n partitions begin their failovers now, after a switch, so that the failovers can be stored in the
	// ledger together.
	ExpectFailovers(n int)
	// UnsyncedTopics returns the topics in which a group's committed offset differs from its offset on the source.
	UnsyncedTopics() map[string]bool
}

// Partition is the interface through which the [Coordinator] reads the progress of a partition that this instance mirrors, and lets the
// partition fail over. Values must be comparable, because they serve as map keys. No method blocks.
type Partition interface {
	Key() partkey.Key
	// WaitingFailover returns the partition's pending failover command while the partition must still catch up with the source. Otherwise
	// it returns nil. A partition that a switch has halted as fully copied has caught up, although its command is still pending.
	WaitingFailover() *ledger.Command
	// SuspendRateLimit exempts the partition from the mirror's limit in bytes per second, for some seconds.
	SuspendRateLimit()
	// SetSourceEnd gives the partition the source's high watermark.
	SetSourceEnd(*SourceEnds)
	// CatchUpProgress returns the partition's progress in catching up. If the partition's topic can't be mirrored, the caller passes the
	// reason as refused.
	CatchUpProgress(refused string) catchup.Observation
	SetPermit(Permit)
	// HaltIfCaughtUp halts the mirroring of a partition during a switch, if the partition is copied up to the source's final end offset.
	// The partition must have the switch's failover command. done reports that the partition was halted. If it was not, soon reports
	// whether a later call may succeed.
	HaltIfCaughtUp(*completenote.SourceEnds, Permit) (done, soon bool)
	SwitchProgress() SwitchProgress
	// ReadyForSwitch reports whether the partition is fully copied, and its position is stored in the ledger. The result assumes that the
	// source's log ends at that position.
	ReadyForSwitch() bool
	// Stop lets a partition that HaltIfCaughtUp has halted fail over now.
	Stop()
	// Producers returns the partition's state in the ledger, and the table of the source's producers. The table covers the batches below
	// the source offset next.
	Producers() (rec *ledger.PartitionState, t *producers.Table, next int64)
}

// Permit is the [Coordinator]'s decision whether a partition that is catching up with the source may fail over now. It also carries details
// for the failover's report.
type Permit struct {
	Seq      int64 // the sequence number of the failover command
	Released bool  // Released means that the partition may fail over. Until then the partition is mirrored, even if it was paused.
	// The remaining fields go into the failover's report. [ledger.Left] explains them.
	SourceResponded bool
	Trimmed         bool
	Why             string
	Writing         *ledger.WriteActivity
}

// SourceTimeouts holds the time limits for a failover's requests to the source cluster. When they are exceeded, the source counts as not
// responding.
type SourceTimeouts struct {
	Total time.Duration // the limit for all requests together
	Retry time.Duration // how long a request is retried after an error, as during a leader election
	// If no metadata has arrived after DialAfter, Lockstep dials the source's brokers directly, to find out whether they are down.
	DialAfter time.Duration
}

// firstTimeouts returns the time limits for a failover's first request to the source. They are short, because if the source is lost, the
// failover is delayed by their full length.
func (s *Mirror) firstTimeouts() SourceTimeouts {
	p := SourceTimeouts{Total: 3 * time.Second, Retry: time.Second, DialAfter: 20 * time.Millisecond}
	if s.Source.Unreachable() {
		p.Total = time.Second
	} else if s.co.View.ClientLocation(s.Name).Lost {
		p.Total = 2 * time.Second
	}
	return p
}

// SourceEnds holds the high watermarks that the source reported in one round of requests, which show whether the copies have caught up.
// Each requested partition is in exactly one of High, Absent and NoResponse.
type SourceEnds struct {
	At   time.Time // when the round began
	Err  error     // why the source gave no metadata
	High map[partkey.Key]int64
	// Absent holds the partitions that can't be copied any more, for example because the source's topic was deleted or access is denied.
	Absent     map[partkey.Key]error
	NoResponse map[partkey.Key]error

	Leaders    map[partkey.Key]conns.Leader // the leaders to which the requests were sent
	Partitions map[string]int32             // the number of partitions of each topic
}

// scanPause is the shortest pause between two scans of a ledger that changes often.
const scanPause = 50 * time.Millisecond

// New returns a Coordinator without mirrors.
func New(o Options) *Coordinator {
	o.Unsaved = cmp.Or(o.Unsaved, &UnsavedProducers{})
	co := &Coordinator{Options: o}
	co.saver = tableSaver{co: co, mirrors: map[*Mirror]*mirrorTables{}}
	return co
}

// Add registers a mirror. It must be called before [Coordinator.Run] and [Coordinator.ProducerNotes].
func (co *Coordinator) Add(s Mirror) {
	s.co = co
	s.admin = kadm.NewClient(s.Client)
	s.log = co.Logger.With("mirror", s.Name)
	s.idleTopics = new(atomic.Pointer[idleTopics])
	co.mirrors = append(co.mirrors, &s)
	co.saver.mirrors[&s] = &mirrorTables{copied: map[Partition]int64{}, changed: map[Partition]bool{}}
}

// mirror returns nil if this instance doesn't have the mirror.
func (co *Coordinator) mirror(name string) *Mirror {
	if i := slices.IndexFunc(co.mirrors, func(s *Mirror) bool { return s.Name == name }); i >= 0 {
		return co.mirrors[i]
	}
	return nil
}

// Run coordinates the failovers of all mirrors until ctx ends. The instance must already have read the ledger.
func (co *Coordinator) Run(ctx context.Context) {
	co.wg.Go(func() { co.watchOrders(ctx) })
	co.wg.Go(func() { co.maintainProducerNotes(ctx) })
	for _, s := range co.mirrors {
		co.wg.Go(func() { s.watchFailovers(ctx) })
		co.wg.Go(func() { s.watchDue(ctx) })
		co.wg.Go(func() { s.watchLateRecords(ctx) })
		for _, e := range s.Entities {
			co.wg.Go(func() { e.Follow(ctx) })
		}
	}
	co.wg.Wait()
}
