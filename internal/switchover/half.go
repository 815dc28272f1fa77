package switchover

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// These durations pace all parts of a switch.
const (
	// AskLimit bounds a question or a ledger write that is tried again anyway.
	AskLimit = 5 * time.Second
	// RetryPause is the time between two tries, and between two looks at what no ledger entry announces.
	RetryPause = 500 * time.Millisecond
	// QuickPause is the time between two questions that clients are waiting for.
	QuickPause = 20 * time.Millisecond
	// LostAnswers is how long anything waits for the answers of a source that counts as lost.
	LostAnswers = 200 * time.Millisecond
	// ArmLimit is how long instances get to acknowledge ARMED. Only transactions that would begin wait meanwhile.
	ArmLimit = 15 * time.Second
)

// Half is one cluster's ledger, and the mirrors into that cluster. All exported fields are required, and none changes.
type Half struct {
	*Pair
	Cluster sites.Cluster
	View    *ledger.View
	Writer  *ledger.Writer
	Control *control.Service
	Logger  *slog.Logger
	// Client and Dialer reach the cluster's brokers.
	Client *kgo.Client
	Dialer *kconn.Dialer
	// Copier returns what runs the mirrors now.
	Copier func() Copier
	// Drain returns when the writes to mirror topics that began before the call have ended.
	Drain func(context.Context) error
	// Progress says how a mirror gets on. It asks no cluster.
	Progress func(mirror string) verdict.Progress
	// ProgressSince is Progress as measured at a time or later, which costs less with many waves. Only those need it.
	ProgressSince func(mirror string, since time.Time) verdict.Progress
	// Sole fails if the ledger shows another instance with this one's id.
	Sole func() error

	mu      sync.Mutex
	mirrors map[string]*Mirror
}

// Copier is what a switch needs of the mirrors that run on this instance.
type Copier interface {
	// Echoes reports whether a mirror's source copies a topic from here, by its ledger as read after since.
	Echoes(ctx context.Context, mirror, topic string, since time.Time) bool
	// EchoedUpTo tells below which offset a partition of that source is a copy of the one here. It is math.MaxInt64 while that goes on.
	// ownEnd is where its log ended before it was cut to become that copy, or -1.
	EchoedUpTo(ctx context.Context, mirror string, since time.Time) (func(topic string, partition int32) (upTo, ownEnd int64), error)
	// AwaitsSource reports whether the other cluster has yet to stop a partition for a switch.
	AwaitsSource(mirror, topic string, partition int32) bool
	// ReadAhead opens the connections that a mirror's switch will need, and finds its quiet topics.
	ReadAhead(ctx context.Context, mirror string)
	// Oldest says whether the copies have their originals' oldest records, by the newest comparison. CompareRetention makes a new one.
	Oldest(mirror string) map[partkey.Key]completeness.Oldest
	CompareRetention(ctx context.Context, mirror string)
	// SettleGroups returns when the mirrors have ended their commits for groups that are behind a sibling's fence.
	SettleGroups(context.Context) error
}

// Await waits for the first read of the ledger, and reports whether this instance may act on it.
func (s *Half) Await(ctx context.Context) bool {
	return s.View.WaitReady(ctx) == nil && s.Sole() == nil
}

// State returns that of a mirror's switch in this ledger.
func (s *Half) State(mirror string) ledger.Switch { return s.View.Switch(mirror) }

// Foreign reports whether a state in this ledger is a copy of one that another installation has decided. It doesn't go by
// the leader's name, because instances may disagree about that while a cluster is being renamed.
func (s *Half) Foreign(st ledger.Switch) bool {
	return st.Leader != "" && s.Halves[s.Cluster.Other()] == nil
}

// Store stores a state in this instance's name.
func (s *Half) Store(ctx context.Context, mirror string, next ledger.Switch) error {
	next.Instance = s.ID
	return s.Writer.Propose(ctx, mirror, next)
}

// While runs f with a context that ends as soon as holds is false for the mirror's state.
func (s *Half) While(ctx context.Context, mirror string, holds func(ledger.Switch) bool, f func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		s.View.UntilSwitch(ctx, func() bool { return !holds(s.State(mirror)) })
	})
	f(ctx)
}

// EachState calls f for each state of a mirror that this instance sees, with a context that ends with that state.
func (s *Half) EachState(ctx context.Context, mirror string, f func(context.Context, ledger.Switch)) {
	for ctx.Err() == nil {
		st := s.State(mirror)
		s.While(ctx, mirror, func(now ledger.Switch) bool { return now.Seq == st.Seq }, func(ctx context.Context) {
			f(ctx, st)
			<-ctx.Done()
		})
	}
}

// Fronts returns the acknowledgements of the instances that serve a front of a mirror.
func (s *Half) Fronts(mirror string) map[string]ledger.SwitchAck {
	members := s.View.SwitchAcks(mirror)
	maps.DeleteFunc(members, func(_ string, m ledger.SwitchAck) bool { return !m.Front })
	return members
}

// HasFront reports whether there is such an instance.
func (s *Half) HasFront(mirror string) bool { return len(s.Fronts(mirror)) > 0 }

// Book has the notes about the transactional producers of a mirror.
func (s *Half) Book(mirror string) txnnote.Book {
	return txnnote.Book{View: s.View, Writer: s.Writer, Mirror: mirror}
}
