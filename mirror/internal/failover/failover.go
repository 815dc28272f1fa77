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

// Options describe the instance. All but Unsaved are required.
type Options struct {
	View      *ledger.View
	Writer    *ledger.Writer
	Owned     *ownership.Store
	ClusterID func() string // of the destination
	Logger    *slog.Logger
	Unsaved   *Unsaved
}

// Coordinator does an instance's share of the work around all stops.
type Coordinator struct {
	Options
	mirrors []*Mirror
	saver   tableSaver     // belongs to one goroutine of Run, and then to Finish
	wg      sync.WaitGroup // all goroutines of Run
}

// Mirror is one configured mirror. All exported fields but WatchAfterStop and Entities are required.
type Mirror struct {
	Name           string
	Refresh        time.Duration // between two syncs of its topics
	WatchAfterStop time.Duration // 0: the source is not watched
	Client         *kgo.Client   // of the source
	Source         Source
	Topics         Topics
	Host           Host
	Entities       []Entities

	co       *Coordinator
	admin    *kadm.Client
	log      *slog.Logger
	surveyed *atomic.Pointer[quietTopics] // until a stop takes them
}

// Source asks a mirror's source.
type Source interface {
	// Ends asks for the high watermarks of some partitions.
	Ends(ctx context.Context, recs []*ledger.PartitionState, wait Patience) *Ends
	// AllTopics lists all topics. See [Patience] for knock.
	AllTopics(ctx context.Context, knock time.Duration) (*ask.Picture, error)
	// Ledger returns the source's ledger as of since or later, or nil if the source is no Lockstep. bare then has the
	// source's mirror topics, whose proxy is bypassed.
	Ledger(ctx context.Context, since time.Time) (view *ledger.View, bare map[string]bool, err error)
	// Pool has connections to its brokers.
	Pool() *conns.Pool
	// Away reports whether the newest request got no answer, and Failed notes such a request.
	Away() bool
	Failed(err error)
}

// Topics is the part of a [topics.Syncer] that a stop needs.
type Topics interface {
	SyncNow(ctx context.Context) error
	SyncChangedConfigs(ctx context.Context, topics []string) (synced bool, missed map[string]string)
	SyncFailoverDeletions(
		ctx context.Context,
		o *ledger.FailoverOrder,
		found map[string]kadm.TopicDetail,
		patience time.Duration,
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

// Entities are the groups' configs or the quotas. They follow until the mirror stops.
type Entities interface {
	Kind() string
	// Follow keeps them in step until ctx ends.
	Follow(ctx context.Context)
	// Carry is a stop's last sync. What the destination refuses for good is no error, because no further attempt would do
	// better, and the checks have warned of it.
	Carry(ctx context.Context) error
}

// Host is the rest of a running mirror.
type Host interface {
	// Partition returns nil unless the partition runs on this instance.
	Partition(topic string, partition int32) Partition
	// Partitions returns those that have something to do, such as a command to obey.
	Partitions() []Partition
	// Changed adds those that have changed since a moment, which it moves on. lost reports that one has ended here.
	Changed(since *active.Cursor) (_ []Partition, lost bool)
	// Recompacts reports whether a partition has yet to be restarted for its topic's new cleanup policy, and asks for that.
	Recompacts() bool
	// CarryACLs has the ACLs synced if they differ.
	CarryACLs(ctx context.Context) error
	// CompareRetention brings the result of Trimmed up to date, within seconds.
	CompareRetention(ctx context.Context)
	// Trimmed returns the topics of which the destination has deleted records that the source keeps.
	Trimmed() map[string]bool
	// Checkpoint begins to write the checkpoints that have changed.
	Checkpoint(ctx context.Context)
	// CompleteGroups is the last sync of the groups of complete partitions and quiet topics. It returns nil if the mirror syncs none.
	CompleteGroups(ctx context.Context, parts []Partition, quiet map[string]bool) (*groups.SwitchSyncResult, error)
	// ExpectStops says that so many stops that are due begin now, so that they can be stored together.
	ExpectStops(n int)
	// Unsynced returns the topics in which a group stands elsewhere than on the source.
	Unsynced() map[string]bool
}

// Partition is a running partition. Values are compared and serve as keys. No method blocks.
type Partition interface {
	Key() partkey.Key
	// WaitingFailover returns the stop command that waits for the partition to catch up, or nil. A complete partition has none.
	WaitingFailover() *ledger.Command
	// SuspendRateLimit frees the partition from the mirror's limit in bytes per second, for some seconds.
	SuspendRateLimit()
	// SetSourceEnd hands over the source's high watermark.
	SetSourceEnd(*Ends)
	// CatchUpProgress describes the partition. refused is why its topic can't be mirrored.
	CatchUpProgress(refused string) catchup.Sight
	SetPermit(Permit)
	// HaltIfCaughtUp halts a partition with a prepared stop if it has all that the note asks for. Otherwise soon says whether it may.
	HaltIfCaughtUp(*completenote.Drained, Permit) (done, soon bool)
	SwitchProgress() Standing
	// ReadyForSwitch reports whether it would be complete and stored at once, if the source ends at its checkpoint.
	ReadyForSwitch() bool
	// Stop lets a complete partition stop now.
	Stop()
	// Producers returns the record, the table of the source's producers, and the offset up to which that is filled.
	Producers() (rec *ledger.PartitionState, t *producers.Table, next int64)
}

// Permit is the decision about a stop command that catches up first.
type Permit struct {
	Seq      int64 // of the command
	Released bool  // the partition may stop; until then it mirrors, even if it was paused
	// The rest goes into the stop's report, as in [ledger.Left].
	Asked   bool
	Trimmed bool
	Why     string
	Writing *ledger.WriteActivity
}

// Patience says when a source counts as not answering.
type Patience struct {
	Silence time.Duration // the limit for all questions together
	Errors  time.Duration // how long an error is retried, such as a leader election
	Knock   time.Duration // after this long without metadata, the brokers are dialled
}

// firstPatience is for a stop's first question. Every moment of it delays the failover from a dead source.
func (s *Mirror) firstPatience() Patience {
	p := Patience{Silence: 3 * time.Second, Errors: time.Second, Knock: 20 * time.Millisecond}
	if s.Source.Away() {
		p.Silence = time.Second
	} else if s.co.View.ClientLocation(s.Name).Lost {
		p.Silence = 2 * time.Second
	}
	return p
}

// Ends is the source's answer to one round of questions. Each partition is in exactly one of High, Absent and Silent.
type Ends struct {
	At     time.Time // when the round began
	Err    error     // why the source gave no metadata
	High   map[partkey.Key]int64
	Absent map[partkey.Key]error // the source says that it doesn't have the partition for us
	Silent map[partkey.Key]error

	Leaders    map[partkey.Key]conns.Leader // those that were asked
	Partitions map[string]int32             // how many each topic has
}

// lookPause bounds how often a busy ledger is looked over.
const lookPause = 50 * time.Millisecond

// New returns a Coordinator without mirrors.
func New(o Options) *Coordinator {
	o.Unsaved = cmp.Or(o.Unsaved, &Unsaved{})
	co := &Coordinator{Options: o}
	co.saver = tableSaver{co: co, mirrors: map[*Mirror]*tables{}}
	return co
}

// Add must be called before [Coordinator.Run] and [Coordinator.ProducerNotes].
func (co *Coordinator) Add(s Mirror) {
	s.co = co
	s.admin = kadm.NewClient(s.Client)
	s.log = co.Logger.With("mirror", s.Name)
	s.surveyed = new(atomic.Pointer[quietTopics])
	co.mirrors = append(co.mirrors, &s)
	co.saver.mirrors[&s] = &tables{copied: map[Partition]int64{}, changed: map[Partition]bool{}}
}

// mirror returns nil if this instance doesn't have the mirror.
func (co *Coordinator) mirror(name string) *Mirror {
	if i := slices.IndexFunc(co.mirrors, func(s *Mirror) bool { return s.Name == name }); i >= 0 {
		return co.mirrors[i]
	}
	return nil
}

// Run works until ctx ends. The ledger must have been read.
func (co *Coordinator) Run(ctx context.Context) {
	co.wg.Go(func() { co.followOrders(ctx) })
	co.wg.Go(func() { co.expireProducers(ctx) })
	for _, s := range co.mirrors {
		co.wg.Go(func() { s.followStops(ctx) })
		co.wg.Go(func() { s.followDue(ctx) })
		co.wg.Go(func() { s.watchStopped(ctx) })
		for _, e := range s.Entities {
			co.wg.Go(func() { e.Follow(ctx) })
		}
	}
	co.wg.Wait()
}
