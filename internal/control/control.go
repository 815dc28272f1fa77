// Package control lets an operator select, describe and change mirrored partitions, through any instance. An operator's action, called a
// verb, is stored in the ledger as one [ledger.Command] for each partition. The instance that mirrors the partition carries the command
// out, and the ledger shows when it is done. It is safe to repeat a request: an action that is under way goes on, and doesn't begin again.
package control

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Options holds what a [Service] needs to handle operators' requests: access to the ledger, and functions that query the instance's running
// mirrors. View, Writer and ID are required. All functions may be nil.
type Options struct {
	View   *ledger.View
	Writer *ledger.Writer
	ID     string // this instance's id
	// Mirrors lists the mirrors that this instance's configuration declares.
	Mirrors []Mirror
	// RunsMirrors is true if this instance runs the mirrors in Mirrors. A failover checks a mirror's source for new topics only if some
	// instance runs that mirror. The ledger normally shows which instances do, but this instance may not be registered there yet.
	RunsMirrors bool
	// UncleanElections reports whether a topic is mirrored with support for unclean leader elections. By default, no topic is.
	UncleanElections func(mirror, topic string) bool
	// MaxBytesPerSecond returns a mirror's configured rate limit. By default, there is no limit.
	MaxBytesPerSecond func(mirror string) int64
	// HighWatermarks returns the high watermarks of destination topics as the brokers report them, by topic and partition. After a
	// failover, clients write to these topics, so only the brokers have the end offsets that the service reports to operators.
	HighWatermarks func(ctx context.Context, topics []string) map[string]map[int32]int64
	// PartitionCount returns the number of partitions of a destination topic that is not in the ledger yet.
	PartitionCount func(ctx context.Context, topic string) (int32, error)
	// FailedOverTopics returns the topics that have failed over from this cluster to the other cluster. It is set only in an installation
	// at two sites.
	FailedOverTopics func(context.Context) ([]string, error)
	// FailoverOffset returns the offset at which a partition failed over to the other cluster. The other cluster has this cluster's records
	// below that offset. The function is set whenever FailedOverTopics is set.
	FailoverOffset func(topic string, partition int32) int64
	// FailoverMirror returns the name of the mirror or wave that a topic belonged to when it failed over to the other cluster, or "". The
	// function is set whenever FailedOverTopics is set.
	FailoverMirror func(topic string) string
	// UnmirroredTopics lists the topics that are not being mirrored, as far as this instance knows, with the reasons. The list's length is
	// limited, and the second result counts the topics that it leaves out.
	UnmirroredTopics func() (rows []UnmirroredTopic, left int)
	// Unselected reports whether topics.include no longer matches a partition's topic, so that no instance mirrors the partition.
	Unselected func(r *ledger.PartitionState) bool
	// SourceUnreachable returns when and why a mirror's source stopped responding to this instance. The time is zero while the source
	// responds.
	SourceUnreachable func(mirror string) (since time.Time, why string)
	// SourceEnd returns the last known end offset of a partition on the source, or -1. It also reports whether the source has just
	// confirmed that offset, and whether this instance is responsible for measuring it. If SourceEnd is nil, the offset is taken from the
	// partition's in-memory status, and is considered current.
	SourceEnd func(r *ledger.PartitionState) (end int64, current, here bool)
	// SharedOffsets returns for each partition the offset up to which the source has the same records as the destination. The offset is -1
	// if a failback of the partition would be refused.
	SharedOffsets func(ctx context.Context, recs []*ledger.PartitionState) ([]int64, error)
	GroupHooks    GroupHooks
	// Warnings returns this instance's warnings. If a warning is about a topic, its Where has that topic and nothing else.
	Warnings func() []problem.Problem
	// ACLs returns the changes that a sync of a mirror's ACLs would make now.
	ACLs func(ctx context.Context, mirror string) (*ACLDiff, error)
	// Groups returns the consumer groups' offsets that this instance knows and for which keep returns true. For an entry about a group as a
	// whole, keep is called with the topic "".
	Groups func(keep func(mirror, group, topic string) bool) []Group
	Now    func() time.Time // defaults to time.Now
}

// Mirror describes a mirror or a wave that this instance's configuration declares. The [Service] uses it to list the mirrors, and to
// compare their settings with those of other instances.
type Mirror struct {
	Name        string
	Parent      string // for a wave, the name of its mirror; otherwise the same as Name
	Source      string // the source's bootstrap addresses
	Fingerprint map[string]string
}

// Service handles operators' requests on one instance. It describes mirrors and their partitions, and carries out actions such as a
// failover by storing commands in the ledger. It is safe for concurrent use.
type Service struct {
	o       Options
	mirrors atomic.Pointer[[]Mirror]
}

// SetMirrors replaces the list of declared mirrors.
func (s *Service) SetMirrors(m []Mirror) { s.mirrors.Store(&m) }

// DeclaredMirrors returns the mirrors in this instance's configuration. The caller must not change them.
func (s *Service) DeclaredMirrors() []Mirror { return *s.mirrors.Load() }

// New returns a service. It starts no goroutine.
func New(o Options) *Service {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Groups == nil {
		o.Groups = func(func(mirror, group, topic string) bool) []Group { return nil }
	}
	if o.MaxBytesPerSecond == nil {
		o.MaxBytesPerSecond = func(string) int64 { return 0 }
	}
	if o.UncleanElections == nil {
		o.UncleanElections = func(string, string) bool { return false }
	}
	if o.Unselected == nil {
		o.Unselected = func(*ledger.PartitionState) bool { return false }
	}
	if o.HighWatermarks == nil {
		o.HighWatermarks = func(context.Context, []string) map[string]map[int32]int64 { return nil }
	}
	if o.UnmirroredTopics == nil {
		o.UnmirroredTopics = func() ([]UnmirroredTopic, int) { return nil, 0 }
	}
	s := &Service{o: o}
	s.SetMirrors(o.Mirrors)
	return s
}
