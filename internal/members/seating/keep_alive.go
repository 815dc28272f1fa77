package seating

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

const (
	maxConcurrentRequests = 16
	// heartbeatsPerSession is the number of heartbeats that a seat sends per session timeout. With this many, a client that takes the seat
	// over has most of the session left to find its new coordinator.
	heartbeatsPerSession = 5
	// minClientWait is the least time for which a seat stays in its group after the switch, waiting for its client. Some client libraries
	// have a session timeout of only 10 s. That can be too short, because the client must first log in on two new connections, one after
	// the other, while all other clients log in too. The price of waiting is that the group takes longer to notice a member that dies
	// during the switch.
	minClientWait = 30 * time.Second
)

// KeepAlive sends the seats' heartbeats until ctx ends.
func (m *Mover) KeepAlive(ctx context.Context) {
	m.sendHeartbeats(ctx, func(time.Duration) bool { return true })
}

// AwaitClients keeps the seats in their groups for 30 s (minClientWait) after the switch, so that slow clients can still take them over. It
// sends heartbeats only for the seats whose sessions would expire within that time.
//
// These heartbeats do no harm if a client has already taken its seat over. If the group has rebalanced since, the coordinator simply
// refuses them.
func (m *Mover) AwaitClients(ctx context.Context) {
	end := time.Now().Add(minClientWait)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	m.sendHeartbeats(ctx, func(left time.Duration) bool { return left < time.Until(end) })
}

// sendHeartbeats sends the seats' heartbeats until ctx ends. Before each heartbeat, it calls needed with the time that is left of the
// seat's session, and skips the heartbeat if needed returns false.
func (m *Mover) sendHeartbeats(ctx context.Context, needed func(left time.Duration) bool) {
	var all errgroup.Group
	all.SetLimit(maxConcurrentRequests)
	var watching sync.WaitGroup // A trial connection may hang, and must not delay the heartbeats.
	defer watching.Wait()
	watching.Go(func() {
		for backoff.Sleep(ctx, switchover.RetryPause) {
			m.to.makeRoomForClients(ctx)
		}
	})
	for backoff.Sleep(ctx, switchover.RetryPause) {
		for name, s := range m.allGroups() {
			for i := 0; s != nil && i < len(s.ids); i++ {
				member := s.plan.Members[i]
				last := m.lastHeartbeat[s.ids[i]]
				session := time.Duration(member.SessionMillis) * time.Millisecond
				if age := time.Since(last); age < session/heartbeatsPerSession || !needed(session-age) {
					continue
				}
				m.lastHeartbeat[s.ids[i]] = time.Now()
				if last.IsZero() { // the seat has just joined
					continue
				}
				all.Go(func() error {
					q := &kmsg.HeartbeatRequest{Version: 3, Group: name, MemberID: s.ids[i], Generation: s.generation}
					return retry(ctx, func(ctx context.Context) error {
						_, err := request(ctx, m.to, name, member.Client, q, func(a *kmsg.HeartbeatResponse) int16 { return a.ErrorCode })
						return err
					})
				})
			}
		}
	}
	// Errors are ignored. The groups are described again once the switch is FENCED, which reveals any group that has lost a seat.
	_ = all.Wait()
}

// Has reports whether a group has seats. m may be nil.
func (m *Mover) Has(group string) bool { return m != nil && m.seatsOf(group) != nil }

// Commit commits a group's offsets with the member id of its first seat. The group must have seats, and Commit must be called before
// [Mover.Finish].
func (m *Mover) Commit(ctx context.Context, group string, offsets kadm.Offsets) error {
	s := m.seatsOf(group)
	q := &kmsg.OffsetCommitRequest{Version: 7, Group: group, MemberID: s.ids[0], Generation: s.generation}
	for topic, partitions := range offsets {
		t := kmsg.OffsetCommitRequestTopic{Topic: topic}
		for _, o := range partitions {
			t.Partitions = append(t.Partitions, kmsg.OffsetCommitRequestTopicPartition{
				Partition:   o.Partition,
				Offset:      o.At,
				LeaderEpoch: o.LeaderEpoch,
				Metadata:    &o.Metadata,
			})
		}
		q.Topics = append(q.Topics, t)
	}
	return retry(ctx, func(ctx context.Context) error {
		_, err := request(ctx, m.to, group, clientid.Main, q, func(a *kmsg.OffsetCommitResponse) (code int16) {
			for _, t := range a.Topics {
				for _, p := range t.Partitions {
					code = cmp.Or(code, p.ErrorCode)
				}
			}
			return code
		})
		if _, responded := errors.AsType[*kerr.Error](err); err != nil && !responded {
			m.commitUnconfirmed.Store(true)
		}
		return err
	})
}

// mayCommitLate reports whether one of Lockstep's own OffsetCommit requests may still be in flight. Lockstep copies a group's offsets to
// the destination by committing them with a seat's member id. A delayed request could overwrite a newer commit of the client that takes the
// seat over (W43). So if the result is true, the caller replaces the seats, and the coordinator then refuses the old member id.
//
// Both [Mover.Commit] and the instances that mirror the partitions send such requests. If an instance gets no response, it stores an
// UnconfirmedCommitNote in the ledger. It does so before it reports that its partitions have caught up.
func (m *Mover) mayCommitLate(ctx context.Context) bool {
	var reading errgroup.Group
	var now ledger.SyncedView
	reading.Go(func() (err error) {
		now, err = m.To.Notes.View.Sync(ctx, time.Now())
		return err
	})
	owners, err := m.readOwners(ctx)
	switch {
	case cmp.Or(reading.Wait(), err) != nil:
		return true // The ledger or the instances' partition assignments could not be read, so a delayed commit can't be ruled out.
	case m.commitUnconfirmed.Load():
		return true // A request of [Mover.Commit] got no response, and may still reach the coordinator.
	case !maps.Equal(owners, m.owners):
		// Partitions have moved to other instances since the seats were created. The instance that mirrored them before may have failed to
		// store an UnconfirmedCommitNote.
		return true
	}

	// An instance stores this ledger note when one of its commits gets no response.
	return seatnote.UnconfirmedCommitNote.Find(now, m.Attempt.ID()) != nil
}

// readOwners returns the assignments in the instances' own consumer group, by member id. They determine which instance mirrors which
// partition.
func (m *Mover) readOwners(ctx context.Context) (map[string]string, error) {
	owners := map[string]string{}
	return owners, retry(ctx, func(ctx context.Context) error {
		g, err := m.to.describe(ctx, ledger.Group)
		for _, member := range g.Members {
			owners[member.MemberID] = string(member.MemberAssignment)
		}
		return err
	})
}
