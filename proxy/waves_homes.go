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

var _ guard.WaveExchange = (*exchange)(nil)

// homes returns the table that says on which cluster each topic and group is in use. The table exists only if the source has several
// mirrors or waves, and only while their clients are split between the two clusters or are being switched. Otherwise homes returns nil.
func (s *session) homes() waves.Homes {
	if r := s.rules(); r != nil {
		return r.Homes
	}
	return nil
}

// needsHomes reports whether package guard must check a request, because its topic or group may be in use on the other cluster. An
// OffsetCommit on the destination is not checked if its group is known to be in use on the destination. That spares most commits the
// decoding.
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
		// The group is in use on the other cluster, or is being moved.
		return true
	}
	// If it isn't certain on which cluster the group is in use, package guard must find out by querying the source. If this connection has
	// already been allowed to use the group on this cluster, no query is needed.
	return !sure && !s.joined(group)
}

// writesToCopy reports whether f describes a write to the destination's copy of a topic whose clients are still on the source. Such a write
// is refused, so it doesn't count as a use of the topic.
func (s *session) writesToCopy(f waves.Fact) bool {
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
	_, known := s.frontState.usage.facts[waves.Fact{Kind: waves.Joins, Name: group}]
	return known
}

// Homes implements [guard.WaveExchange].
func (x *exchange) Homes() (waves.Homes, epoch.Side) { return x.s.homes(), x.s.route.side }

// Joined implements [guard.WaveExchange].
func (x *exchange) Joined(group string) bool { return x.s.joined(group) }

// TopicNames implements [guard.WaveExchange].
func (x *exchange) TopicNames() *guard.TopicNameCache { return &x.s.frontState.usage.written }

// RunOffLoop implements [guard.WaveExchange].
func (x *exchange) RunOffLoop(work func(context.Context), then func()) {
	if !x.s.p.background(func(ctx context.Context) {
		work(ctx)
		x.Post(then)
	}) {
		x.Close(virtual.FaultBrokerEOF, errEnded)
	}
}

// LogHomeRefusal implements [guard.WaveExchange]. It logs that a request was refused, and why: its topic or group is in use on the other
// cluster. The log is needed because many responses have no field for the reason.
func (x *exchange) LogHomeRefusal(why string) {
	s := x.s
	level, skipped := s.route.topology.refusals.next(time.Now())
	s.log.Log(context.Background(), level, "a client is refused what lives on the other cluster", "why", why,
		"client", s.frontState.client.ID, "api", kmsg.NameForKey(x.hdr.Key), "more_like_it", skipped)
}

// refuseOffsetsInFence returns a function that edits a ListOffsets response from the source. The function replaces the offsets with a
// retriable error while a switch makes requests wait, or once the switch has changed the front's cluster.
//
// The client may read topics of another mirror, whose producers the switch doesn't pause. Those topics go on growing, so the offsets could
// lie beyond what the switch copies to the destination (W31).
func (s *session) refuseOffsetsInFence(version int16) moved.Edit {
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
