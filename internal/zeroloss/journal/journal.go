// Package journal reads and writes the topic in which owners and fronts tell each other what is safe. The ledger would be too
// slow for that, because each of its writes is a transaction. Package zeroloss has the entries and what they mean.
//
// Each record holds some entries. Now and then one holds the whole state instead, and the records before it are deleted.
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

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Topic has the spool's prefix, so the rights on that cover it, and every release keeps clients from changing it. No spool
// has a dash there.
const Topic = ledger.SpoolPrefix + "-journal"

// Options configures a [Journal].
type Options struct {
	Client   []kgo.Opt // for the cluster that has it
	Replicas int       // as for the ledger
	Logger   *slog.Logger
	// Changed is called after each change of the state. It must not block.
	Changed func()
	// ReadOnly is for a command that only watches. It neither creates nor shortens the topic.
	ReadOnly bool
	// SnapshotEvery is the number of records between two snapshots. The default suits all but tests.
	SnapshotEvery int64
}

// Journal is one instance's access. It is safe for concurrent use.
type Journal struct {
	o      Options
	writes chan *write
	at     atomic.Int64
	leader atomic.Pointer[leader] // nil while it is not known
	// followed is nil unless the follower's last step has succeeded, and the state is loaded.
	followed atomic.Pointer[followed]
	hurried  chan struct{}

	mu      sync.RWMutex
	state   *zeroloss.State
	readAt  time.Time // when a request was sent whose answer reached the end; zero until the state is loaded
	err     error     // why it could not be read since
	moved   chan struct{}
	stirred chan struct{}
	// snapshot is the position of the newest one, and snapped is when this instance read it.
	snapshot int64
	snapped  time.Time
}

// New returns a journal, which is empty until Run has read it.
func New(o Options) *Journal {
	if o.SnapshotEvery == 0 {
		o.SnapshotEvery = 10_000
	}
	return &Journal{
		o:       o,
		writes:  make(chan *write),
		hurried: make(chan struct{}, 1),
		state:   &zeroloss.State{},
		moved:   make(chan struct{}),
		stirred: make(chan struct{}),
	}
}

// Run creates the topic if it is missing, and follows it until ctx ends. It may be called again after that.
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
	defer j.followed.Store(nil)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { j.hurry(ctx) })
	if !j.o.ReadOnly {
		wg.Go(func() { j.send(ctx) })
		wg.Go(func() { j.shorten(ctx, cl) })
	}
	(&follower{j: j, cl: cl}).run(ctx)
	return nil
}

// publish changes the guarded fields, and tells those who wait.
func (j *Journal) publish(change func()) {
	j.mu.Lock()
	was, stirred := j.state, j.state.Stirred
	change()
	j.at.Store(j.state.At)
	close(j.moved)
	j.moved = make(chan struct{})
	if j.state != was || j.state.Stirred != stirred {
		close(j.stirred)
		j.stirred = make(chan struct{})
	}
	j.mu.Unlock()
	j.o.Changed()
}

// Read calls f with the state, of which it must neither change nor keep anything. The state is empty unless Read reports that
// it was loaded. It stays as it was while the cluster is away.
func (j *Journal) Read(f func(*zeroloss.State)) (loaded bool) {
	j.mu.RLock()
	defer j.mu.RUnlock()
	f(j.state)
	return !j.readAt.IsZero()
}

// Position returns how far the state has been read. It takes no lock.
func (j *Journal) Position() int64 { return j.at.Load() }

// Stirred returns a channel that is closed at the next entry that is no mark.
func (j *Journal) Stirred() <-chan struct{} {
	j.mu.RLock()
	defer j.mu.RUnlock()
	return j.stirred
}

var errSilent = errors.New("its broker does not answer")

// Err returns nil if the journal has been read to its end within the last seconds, and otherwise the cause.
func (j *Journal) Err() error {
	j.mu.RLock()
	defer j.mu.RUnlock()
	switch {
	case time.Since(j.readAt) < 2*poll+requestLimit:
		return nil
	case j.err != nil:
		return j.err
	}
	return errSilent
}

// Quiet reports whether a poll's answer is overdue. That comes seconds before [Journal.Err], and may mean nothing.
func (j *Journal) Quiet() bool {
	j.mu.RLock()
	defer j.mu.RUnlock()
	return time.Since(j.readAt) > 2*poll+poll/2
}

// Sync returns nil when the state has all that any reader could see before the call.
func (j *Journal) Sync(ctx context.Context) error {
	l := j.leader.Load()
	if l == nil {
		return errSilent
	}
	end, err := logread.OffsetOf(ctx, l.broker, logread.HighWatermark, l.target)
	if err != nil {
		return err
	}
	return j.Await(ctx, func(s *zeroloss.State) bool { return s.At >= end })
}

// Await waits until done returns true for a state that is loaded.
func (j *Journal) Await(ctx context.Context, done func(*zeroloss.State) bool) error {
	for {
		j.mu.RLock()
		ok := !j.readAt.IsZero() && done(j.state)
		moved := j.moved
		cause := j.err
		j.mu.RUnlock()
		if ok {
			return nil
		}
		if !turn.Wait(ctx, moved) {
			return fmt.Errorf("read the topic %s: %w", Topic, errors.Join(cause, context.Cause(ctx)))
		}
	}
}

// Append is [Journal.Write], and returns when the state shows the entries.
func (j *Journal) Append(ctx context.Context, entries ...zeroloss.Entry) error {
	at, err := j.Write(ctx, entries...)
	if err != nil {
		return err
	}
	return j.Await(ctx, func(s *zeroloss.State) bool { return s.At >= at })
}
