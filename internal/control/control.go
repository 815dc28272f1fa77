// Package control lets an operator select, describe and change mirror partitions, from any instance. A verb becomes a
// [ledger.Command] for each partition. The partition's owner acts on it, and the ledger shows when it is done.
// Repeating a verb continues the first run.
package control

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Options configures a [Service]. View, Writer and ID are required, and all functions may be nil.
type Options struct {
	View   *ledger.View
	Writer *ledger.Writer
	ID     string // of this instance
	// Mirrors are those that this instance's configuration declares.
	Mirrors []Mirror
	// RunsMirrors says that this instance runs them, so a stop can have their
	// sources asked even before the instance is registered.
	RunsMirrors bool
	// UncleanElections reports whether a topic is mirrored with support for unclean leader elections. By default none
	// is.
	UncleanElections func(mirror, topic string) bool
	// MaxBytesPerSecond returns a mirror's configured limit. By default there is none.
	MaxBytesPerSecond func(mirror string) int64
	// Ends returns the physical high watermarks of destination topics, by topic and partition. The service needs them
	// for partitions that clients write to.
	Ends func(ctx context.Context, topics []string) map[string]map[int32]int64
	// PartitionCount returns the number of partitions of a destination topic that the ledger doesn't know yet.
	PartitionCount func(ctx context.Context, topic string) (int32, error)
	// Left is set in an installation at two sites. It returns the topics that the other cluster has taken over from this one.
	Left func(context.Context) ([]string, error)
	// LeftAt is set with Left. It returns the offset below which the other cluster has this one's records.
	LeftAt func(topic string, partition int32) int64
	// LeftWith returns the mirror or the wave with which a topic has failed over there, or "". It is set if Left is.
	LeftWith func(topic string) string
	// Topics returns the topics that this instance knows not to be mirrored, with the reasons, and the number that it
	// has left out of the list.
	Topics func() (rows []Topic, left int)
	// Unselected reports whether topics.include no longer matches a partition's topic, so that no instance mirrors it.
	Unselected func(r *ledger.PartitionState) bool
	// SourceAway returns when and why a mirror's source stopped answering this instance. The time is zero while the
	// source answers.
	SourceAway func(mirror string) (since time.Time, why string)
	// SourceEnd returns the last known end of a partition's source. It reports whether that end is current, and whether
	// this instance should be measuring it. By default the partition's live status counts as current.
	SourceEnd func(r *ledger.PartitionState) (end int64, current, here bool)
	// Shared returns for each record the offset up to which its source has this log, or -1 if a start would be refused.
	Shared     func(ctx context.Context, recs []*ledger.PartitionState) ([]int64, error)
	GroupHooks GroupHooks
	// Warnings returns this instance's warnings.
	Warnings func() []Warning
	// ACLs returns the changes that a sync of a mirror's ACLs would make now.
	ACLs func(ctx context.Context, mirror string) (*ACLs, error)
	// Groups returns the group offsets that this instance knows and for which keep returns true. keep gets the topic ""
	// for a group as a whole.
	Groups func(keep func(mirror, group, topic string) bool) []Group
	Now    func() time.Time // nil: time.Now
}

// Mirror is a mirror that the configuration declares.
type Mirror struct {
	Name        string
	Whole       string // the mirror that it is a wave of, or else its own name
	Source      string // its bootstrap addresses
	Fingerprint map[string]string
}

// Service answers operators' requests on one instance. It is safe for concurrent use.
type Service struct {
	o       Options
	mirrors atomic.Pointer[[]Mirror]
}

// SetMirrors replaces the list of declared mirrors.
func (s *Service) SetMirrors(m []Mirror) { s.mirrors.Store(&m) }

// Declared returns the mirrors in this instance's configuration. The caller must not change them.
func (s *Service) Declared() []Mirror { return *s.mirrors.Load() }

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
	if o.Ends == nil {
		o.Ends = func(context.Context, []string) map[string]map[int32]int64 { return nil }
	}
	if o.Topics == nil {
		o.Topics = func() ([]Topic, int) { return nil, 0 }
	}
	s := &Service{o: o}
	s.SetMirrors(o.Mirrors)
	return s
}
