package seating

import (
	"cmp"
	"context"
	"errors"
	"maps"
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
	requestsAtOnce = 16
	// beatsASession leaves a client most of its session to find its new coordinator.
	beatsASession = 5
	// arrivalLimit is how long a seat waits for its client at least. Several libraries have sessions of 10 s, and must make two
	// logins in a row while all other clients log in too. The price is that a member which dies just then is noticed later.
	arrivalLimit = 30 * time.Second
)

// Keep sends the seats' heartbeats until ctx ends.
func (m *Move) Keep(ctx context.Context) { m.keep(ctx, func(time.Duration) bool { return true }) }

// AwaitClients follows Keep once the clients have moved. It goes on with the seats that would expire within arrivalLimit. A heartbeat does no
// harm to a seat that its client has taken, and the coordinator refuses it after a rebalance.
func (m *Move) AwaitClients(ctx context.Context) {
	end := time.Now().Add(arrivalLimit)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	m.keep(ctx, func(left time.Duration) bool { return left < time.Until(end) })
}

// keep asks needed with the time that a seat has left.
func (m *Move) keep(ctx context.Context, needed func(left time.Duration) bool) {
	var all errgroup.Group
	all.SetLimit(requestsAtOnce)
	for backoff.Sleep(ctx, switchover.RetryPause) {
		for name, s := range m.all() {
			for i := 0; s != nil && i < len(s.ids); i++ {
				member := s.plan.Members[i]
				beaten := m.beaten[s.ids[i]]
				session := time.Duration(member.SessionMillis) * time.Millisecond
				if age := time.Since(beaten); age < session/beatsASession || !needed(session-age) {
					continue
				}
				m.beaten[s.ids[i]] = time.Now()
				if beaten.IsZero() { // it has just joined
					continue
				}
				all.Go(func() error {
					q := &kmsg.HeartbeatRequest{Version: 3, Group: name, MemberID: s.ids[i], Generation: s.generation}
					return persist(ctx, func(ctx context.Context) error {
						_, err := request(ctx, m.to, name, member.Client, q, func(a *kmsg.HeartbeatResponse) int16 { return a.ErrorCode })
						return err
					})
				})
			}
		}
	}
	_ = all.Wait() // the look behind the fence finds a group that has lost a seat
}

// Has reports whether a group has seats. m may be nil.
func (m *Move) Has(group string) bool { return m != nil && m.seatsOf(group) != nil }

// Commit commits offsets for such a group. It must precede [Move.Finish].
func (m *Move) Commit(ctx context.Context, group string, offsets kadm.Offsets) error {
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
	return persist(ctx, func(ctx context.Context) error {
		_, err := request(ctx, m.to, group, clientid.Main, q, func(a *kmsg.OffsetCommitResponse) (code int16) {
			for _, t := range a.Topics {
				for _, p := range t.Partitions {
					code = cmp.Or(code, p.ErrorCode)
				}
			}
			return code
		})
		if _, answered := errors.AsType[*kerr.Error](err); err != nil && !answered {
			m.doubt.Store(true)
		}
		return err
	})
}

// mayCommitLate reports whether an OffsetCommit with a copied offset may still be on its way, and could overwrite a moved client's commit
// (W43). The seats must then be replaced, so that the coordinator refuses it.
//
// Such commits are sent in a seat's name, by [Move.Commit] and by the owners, which are the instances that mirror the partitions. An
// owner that gets no response stores a DoubtNote in the ledger before it reports that its partitions have caught up.
func (m *Move) mayCommitLate(ctx context.Context) bool {
	var reading errgroup.Group
	var now ledger.SyncedView
	reading.Go(func() (err error) {
		now, err = m.To.Book.View.Sync(ctx, time.Now())
		return err
	})
	owners, err := m.readOwners(ctx)
	switch {
	case cmp.Or(reading.Wait(), err) != nil:
		return true // The ledger or the owners could not be read, so nothing rules it out.
	case m.doubt.Load():
		return true // A request of [Move.Commit] has had no response, and may still land.
	case !maps.Equal(owners, m.owners):
		return true // Partitions have changed hands since the seats were made, and a former owner's DoubtNote can't be relied on.
	}

	// With a DoubtNote, an owner's commit has had no response.
	return seatnote.DoubtNote.Find(now, m.Attempt.ID()) != nil
}

// readOwners returns the assignments of the instances, by their member ids.
func (m *Move) readOwners(ctx context.Context) (map[string]string, error) {
	owners := map[string]string{}
	return owners, persist(ctx, func(ctx context.Context) error {
		g, err := m.to.describe(ctx, ledger.Group)
		for _, member := range g.Members {
			owners[member.MemberID] = string(member.MemberAssignment)
		}
		return err
	})
}
