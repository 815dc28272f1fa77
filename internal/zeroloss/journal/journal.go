// Package journal reads and writes the zero-loss journal, the topic through which mirrors and fronts share how far the protected topics are
// copied. The ledger would be too slow for this, because each ledger write is a transaction. Package zeroloss defines the entries and their
// meaning.
//
// Each record contains some entries. From time to time, a record contains a snapshot of the whole state instead, and older records are
// deleted.
package journal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Topic is the name of the zero-loss journal, the topic through which instances share how far the protected topics are copied. The name
// begins with the prefix of the spool topics. So the same ACLs apply, and even older Lockstep versions prevent clients from changing the
// topic. The name can't collide with a spool topic's, which never has a dash after the prefix.
const Topic = ledger.SpoolPrefix + "-journal"

// Options configures a [Journal], an instance's reader and writer of the zero-loss journal topic. It says how to reach the cluster and how
// to create the topic.
type Options struct {
	Client   []kgo.Opt // the client options for the cluster that has the journal
	Replicas int       // the topic's replication factor; 0 means 3, or the number of brokers if there are fewer
	Logger   *slog.Logger
	// Changed is called whenever the Journal's in-memory [zeroloss.State] may have changed. It must not block.
	Changed func()
	// ReadOnly is for a command that only reads the journal. The Journal then neither creates the topic nor deletes records from it.
	ReadOnly bool
	// SnapshotEvery is the number of records between two snapshots. Only tests need to change the default.
	SnapshotEvery int64
}

// Journal is one instance's reader and writer of the zero-loss journal, the topic through which instances share how far the protected
// topics are copied. It appends entries, and keeps the state that results from all entries in memory. It is safe for concurrent use.
type Journal struct {
	o       Options
	writes  chan *pendingWrite
	at      atomic.Int64
	leader  atomic.Pointer[leader] // nil while the leader is not known
	awaited chan struct{}          // has an element if Prefetch was called since the follower last looked

	mu             sync.RWMutex
	state          *zeroloss.State
	readAt         time.Time // when the last Fetch that reached the journal's end was sent; zero until the state is loaded
	err            error     // why the journal could not be read since readAt
	changed        chan struct{}
	controlChanged chan struct{}
	// snapshotAt is the position of the newest snapshot, and snapshotReadAt is when this instance read that snapshot.
	snapshotAt     int64
	snapshotReadAt time.Time
}

// New returns a Journal whose state is empty until Run has read the topic.
func New(o Options) *Journal {
	if o.SnapshotEvery == 0 {
		o.SnapshotEvery = 10_000
	}
	return &Journal{
		o:              o,
		writes:         make(chan *pendingWrite),
		awaited:        make(chan struct{}, 1),
		state:          &zeroloss.State{},
		changed:        make(chan struct{}),
		controlChanged: make(chan struct{}),
	}
}

// Run creates the topic if it is missing, and reads it until ctx ends. Run may be called again after it has returned.
func (j *Journal) Run(ctx context.Context) error {
	cl, err := kgo.NewClient(append(slices.Clone(j.o.Client), kgo.ClientID(clientid.Journal), kgo.RequestRetries(2))...)
	if err != nil {
		return fmt.Errorf("client for the journal: %w", err)
	}
	defer cl.Close()
	defer j.publish(func() {
		j.state = &zeroloss.State{}
		j.readAt = time.Time{}
		j.err = nil
	})
	defer j.leader.Store(nil)
	var wg sync.WaitGroup
	defer wg.Wait()
	if !j.o.ReadOnly {
		wg.Go(func() { j.writeLoop(ctx) })
		wg.Go(func() { j.snapshotLoop(ctx, cl) })
	}
	(&follower{j: j, cl: cl}).run(ctx)
	return nil
}

// publish calls change while it holds mu, and then wakes the goroutines that wait for a change of the state.
func (j *Journal) publish(change func()) {
	j.mu.Lock()
	was, controlAt := j.state, j.state.ControlEntryAt
	change()
	j.at.Store(j.state.At)
	close(j.changed)
	j.changed = make(chan struct{})
	if j.state != was || j.state.ControlEntryAt != controlAt {
		close(j.controlChanged)
		j.controlChanged = make(chan struct{})
	}
	j.mu.Unlock()
	j.o.Changed()
}

// Read calls f with the journal's state, and reports whether the state has been loaded. Until then, the state is empty. f must not change
// the state or keep a reference into it. While the cluster is unreachable, the state stays as it was last read.
func (j *Journal) Read(f func(*zeroloss.State)) (loaded bool) {
	j.mu.RLock()
	defer j.mu.RUnlock()
	f(j.state)
	return !j.readAt.IsZero()
}

// Position returns the position up to which the journal has been read. It takes no lock.
func (j *Journal) Position() int64 { return j.at.Load() }

// ControlChanged returns a channel that is closed when the journal gets an entry that may require action, such as new settings or a front's
// status. The frequent entries about copy progress and about transactions don't close it. The channel is also closed when the whole state
// is replaced.
func (j *Journal) ControlChanged() <-chan struct{} {
	j.mu.RLock()
	defer j.mu.RUnlock()
	return j.controlChanged
}

var errNoResponse = errors.New("its broker does not answer")

// Err returns nil if the journal has been read to its end within the last few seconds. Otherwise it returns the reason why not.
func (j *Journal) Err() error {
	j.mu.RLock()
	defer j.mu.RUnlock()
	switch {
	case time.Since(j.readAt) < 2*fetchMaxWait+requestTimeout:
		return nil
	case j.err != nil:
		return j.err
	}
	return errNoResponse
}

// FetchOverdue reports whether the response to the journal's regular Fetch is overdue. It becomes true some seconds before [Journal.Err]
// returns an error, and may be a false alarm.
func (j *Journal) FetchOverdue() bool {
	j.mu.RLock()
	defer j.mu.RUnlock()
	return time.Since(j.readAt) > 2*fetchMaxWait+fetchMaxWait/2
}

// Sync waits until the state contains every entry that any reader could have read before the call.
func (j *Journal) Sync(ctx context.Context) error {
	l := j.leader.Load()
	if l == nil {
		return errNoResponse
	}
	end, err := logread.OffsetOf(ctx, l.broker, logread.HighWatermark, l.target)
	if err != nil {
		return err
	}
	return j.Await(ctx, func(s *zeroloss.State) bool { return s.At >= end })
}

// Await waits until the state is loaded and done returns true for it.
func (j *Journal) Await(ctx context.Context, done func(*zeroloss.State) bool) error {
	for {
		j.mu.RLock()
		ok := !j.readAt.IsZero() && done(j.state)
		changed := j.changed
		cause := j.err
		j.mu.RUnlock()
		if ok {
			return nil
		}
		j.Prefetch()
		if !ctxsync.Wait(ctx, changed) {
			return fmt.Errorf("read the topic %s: %w", Topic, errors.Join(cause, context.Cause(ctx)))
		}
	}
}

// Append writes entries like [Journal.Write], and then waits until they have been applied to the state.
func (j *Journal) Append(ctx context.Context, entries ...zeroloss.Entry) error {
	at, err := j.Write(ctx, entries...)
	if err != nil {
		return err
	}
	return j.Await(ctx, func(s *zeroloss.State) bool { return s.At >= at })
}
