package proxy

import (
	"cmp"
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

var _ guard.Housed = (*exchange)(nil)

// homes returns nil unless the session's front is apart from a sibling.
func (s *session) homes() waves.Homes {
	if r := s.rules(); r != nil {
		return r.Homes
	}
	return nil
}

// needsHomes reports whether the guard must see a request, because it may be about what lives on the other cluster. On the
// destination, most commits are for a group that is at home, and are not decoded.
func (s *session) needsHomes(key int16, group string) bool {
	h := s.homes()
	if h == nil || !guard.NeedsHomes(key, s.route.side) {
		return false
	}
	if key != protocol.KeyOffsetCommit || s.route.side == epoch.SideSource {
		return true
	}
	home, sure := h.Group(group)
	if home.Away(s.route.side) {
		// The group lives on the other cluster, or is being moved.
		return true
	}
	// If only the source can tell where the group lives, the guard must ask, unless this connection has used the group here.
	return !sure && !s.joined(group)
}

// writesAfar reports whether a fact is a write to the copy of a topic that stays. That is refused, so it is no use of the topic.
func (s *session) writesAfar(f waves.Fact) bool {
	h := s.homes()
	if h == nil || f.Kind != waves.Writes || s.route.side != epoch.SideDestination {
		return false
	}
	name := f.Name
	id := [16]byte{}
	if f.ByID {
		name = ""
		id = [16]byte([]byte(f.Name))
	}
	home := h.Topic(name, id)
	return home.Mirror != "" && home.Side == epoch.SideSource
}

func (s *session) joined(group string) bool {
	_, known := s.visit.watch.facts[waves.Fact{Kind: waves.Joins, Name: group}]
	return known
}

// Homes implements [guard.Housed].
func (x *exchange) Homes() (waves.Homes, epoch.Side) { return x.s.homes(), x.s.route.side }

// Joined implements [guard.Housed].
func (x *exchange) Joined(group string) bool { return x.s.joined(group) }

// Written implements [guard.Housed].
func (x *exchange) Written() *guard.Written { return &x.s.visit.watch.written }

// Aside implements [guard.Housed].
func (x *exchange) Aside(work func(context.Context), then func()) {
	if !x.s.p.background(func(ctx context.Context) {
		work(ctx)
		x.Post(then)
	}) {
		x.Close(virtual.FaultBrokerEOF, errEnded)
	}
}

// RefusedFromAfar implements [guard.Housed]. It logs the reason, because many answers have no room for it.
func (x *exchange) RefusedFromAfar(why string) {
	s := x.s
	level, skipped := s.route.topology.refusals.next(time.Now())
	s.log.Log(context.Background(), level, "a client is refused what lives on the other cluster", "why", why,
		"client", s.visit.client.ID, "api", kmsg.NameForKey(x.hdr.Key), "more_like_it", skipped)
}

// beforeFence returns the edit of a ListOffsets answer on the source. Other mirrors' topics go on growing behind the fence, and the
// switch has noted their ends by then (W31). So a client must ask again for a later one.
func (s *session) beforeFence(version int16) moved.Edit {
	return func(body []byte) ([]byte, error) {
		if g := s.front.routing.Load(); g.level != levelShut && g.route == s.route {
			return body, nil
		}
		a := kmsg.NewPtrListOffsetsResponse()
		if err := protocol.DecodeBody(version, body, a); err != nil {
			return nil, err
		}
		for _, t := range a.Topics {
			for i, p := range t.Partitions {
				t.Partitions[i] = kmsg.NewListOffsetsResponseTopicPartition()
				t.Partitions[i].Partition = p.Partition
				t.Partitions[i].ErrorCode = cmp.Or(p.ErrorCode, kerr.NotLeaderForPartition.Code)
			}
		}
		return a.AppendTo(nil), nil
	}
}
