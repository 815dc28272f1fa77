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

// These are the timeouts and pauses that all parts of a switch use.
const (
	// RequestTimeout is the timeout of a request or a ledger write that the caller retries anyway.
	RequestTimeout = 5 * time.Second
	// RetryPause is the time between two tries. It is also the polling interval for changes that no ledger entry announces.
	RetryPause = 500 * time.Millisecond
	// QuickPause is the polling interval while clients are waiting for the result.
	QuickPause = 20 * time.Millisecond
	// LostSourceWait is the longest wait for responses from a source that was declared lost.
	LostSourceWait = 200 * time.Millisecond
	// ArmTimeout is the time that the instances get to acknowledge the state ARMED. During that time, only new transactions have to wait.
	ArmTimeout = 15 * time.Second
)

// ClusterPart is one instance's access to one of the two clusters of a switch. It holds that cluster's ledger, the connections to its
// brokers, and the mirrors that copy into the cluster. All exported fields are required, and never change.
type ClusterPart struct {
	*ClusterPair
	Cluster sites.Cluster
	View    *ledger.View
	Writer  *ledger.Writer
	Control *control.Service
	Logger  *slog.Logger
	// Client and Dialer connect to the cluster's brokers.
	Client *kgo.Client
	Dialer *kconn.Dialer
	// Copier returns the component that currently runs the mirrors.
	Copier func() Copier
	// Drain waits until all writes to mirrored topics that began before the call have ended.
	Drain func(context.Context) error
	// Progress returns a mirror's progress in copying. It sends no request to a cluster.
	Progress func(mirror string) verdict.Progress
	// ProgressSince is like Progress, but may reuse an earlier measurement that is not older than the given time. Reuse saves work when
	// there are many waves. Only waves need ProgressSince.
	ProgressSince func(mirror string, since time.Time) verdict.Progress
	// Sole returns an error if the ledger shows that another instance uses this instance's id.
	Sole func() error

	mu      sync.Mutex
	mirrors map[string]*Mirror
}

// Copier is the interface through which a switch queries and prepares the mirrors that run on this instance.
type Copier interface {
	// Echoes reports whether a topic on a mirror's source is itself a copy of the topic on this cluster. The result is based on the
	// source's ledger, as read after the time since.
	Echoes(ctx context.Context, mirror, topic string, since time.Time) bool
	// EchoedUpTo returns a function that says how much of a partition on the mirror's source was itself copied from this cluster. The
	// source's partition is a copy below the offset upTo, which is math.MaxInt64 while the copying continues. ownEnd is where the source's
	// log ended before it was truncated to become a copy, or -1.
	EchoedUpTo(ctx context.Context, mirror string, since time.Time) (func(topic string, partition int32) (upTo, ownEnd int64), error)
	// AwaitsSource reports whether a partition's failover on the mirror's source is still pending. A switch that moves the clients to that
	// cluster has ordered the failover. Until the failover is done, a failback of the partition on this cluster would only wait.
	AwaitsSource(mirror, topic string, partition int32) bool
	// ReadAhead opens the connections that a mirror's switch will need, and finds the topics that are completely copied already.
	ReadAhead(ctx context.Context, mirror string)
	// Oldest returns, for each partition, whether the copy has the oldest records that the source keeps. It uses the newest comparison of
	// the two clusters. CompareRetention makes a new comparison.
	Oldest(mirror string) map[partkey.Key]completeness.Oldest
	CompareRetention(ctx context.Context, mirror string)
	// SettleGroups waits for the offset commits that this instance's mirrors have in flight. When a switch is moving groups (state FENCED),
	// the other mirrors and waves of the same source must commit no more offsets for these groups. Their later commits skip the groups, so
	// only the commits in flight need to be awaited.
	SettleGroups(context.Context) error
}

// AwaitLedger waits until the ledger has been read for the first time, and reports whether this instance may act on the ledger.
func (s *ClusterPart) AwaitLedger(ctx context.Context) bool {
	return s.View.WaitReady(ctx) == nil && s.Sole() == nil
}

// State returns the state of a mirror's switch in this cluster's ledger.
func (s *ClusterPart) State(mirror string) ledger.Switch { return s.View.Switch(mirror) }

// IsForeign reports whether another Lockstep installation has decided the switch state st. That is so if st was copied from the other
// cluster's ledger (st.Leader is set), and this installation doesn't run that ledger.
//
// Only the presence of st.Leader counts, not the cluster name in it. Instances may disagree about that name while a cluster is being
// renamed.
func (s *ClusterPart) IsForeign(st ledger.Switch) bool {
	return st.Leader != "" && s.Halves[s.Cluster.Other()] == nil
}

// Store proposes the next state of a mirror's switch in the ledger, with this instance as its author.
func (s *ClusterPart) Store(ctx context.Context, mirror string, next ledger.Switch) error {
	next.Instance = s.ID
	return s.Writer.Propose(ctx, mirror, next)
}

// While runs f with a context that is cancelled as soon as condition is false for the state of the mirror's switch.
func (s *ClusterPart) While(ctx context.Context, mirror string, condition func(ledger.Switch) bool, f func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		s.View.UntilSwitch(ctx, func() bool { return !condition(s.State(mirror)) })
	})
	f(ctx)
}

// EachState calls f for each state of a mirror's switch that this instance reads. The context of each call is cancelled when the state
// changes.
func (s *ClusterPart) EachState(ctx context.Context, mirror string, f func(context.Context, ledger.Switch)) {
	for ctx.Err() == nil {
		st := s.State(mirror)
		s.While(ctx, mirror, func(now ledger.Switch) bool { return now.Seq == st.Seq }, func(ctx context.Context) {
			f(ctx, st)
			<-ctx.Done()
		})
	}
}

// Fronts returns the instances that serve a front of a mirror. It maps each instance's id to the ledger entry in which the instance
// acknowledges the states of the mirror's switch.
func (s *ClusterPart) Fronts(mirror string) map[string]ledger.SwitchAck {
	acks := s.View.SwitchAcks(mirror)
	maps.DeleteFunc(acks, func(_ string, m ledger.SwitchAck) bool { return !m.Front })
	return acks
}

// HasFront reports whether any instance serves a front of the mirror.
func (s *ClusterPart) HasFront(mirror string) bool { return len(s.Fronts(mirror)) > 0 }

// TxnNotes gives access to what the ledger stores about a mirror's transactional producers.
func (s *ClusterPart) TxnNotes(mirror string) txnnote.Store {
	return txnnote.Store{View: s.View, Writer: s.Writer, Mirror: mirror}
}
