package ownership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// Brokers allow no session below 6 s, which is too long where clients wait for an owner. So an urgent member commits a beat to
// its group at a short pace, and evicts one whose beat stands still while its own get through (M30). That needs no common
// clock, a coordinator that stalls evicts nobody, and neither is a member evicted that has never beaten.
//
// The fence in the ledger keeps a take-over safe, so a wrong eviction only costs dead batches and a short wait.

const (
	beatPace = 250 * time.Millisecond
	// lateAfter is when a member asks whether the coordinator has changed, before others could miss so many beats.
	lateAfter = time.Second
	// beatLimit ends a request to the same coordinator. That closes its connection, and the others would count during the new login.
	beatLimit = 5 * time.Second
	// leastPatience is how many beats a member may miss.
	leastPatience = 6
	// Each eviction that a member has outlived doubles that, so that a busy machine doesn't evict in circles. It does so up to
	// mostPatience, and for calmAfter.
	mostPatience = 8 * leastPatience
	calmAfter    = 10 * time.Minute
)

// beat is the metadata of a commit without an offset, for the lowest ledger partition that a member has.
type beat struct {
	Member   string `json:"member"`
	N        int64  `json:"n"`
	Patience int    `json:"patience"`
}

// silences are what a member has seen of the others.
type silences map[string]*silence

type silence struct {
	beat
	missed int
	over   bool // the group has been told
}

// count takes in the beats that were read after one of self, and returns the members that have missed too many.
func (all silences) count(self string, beats []beat) (silent []string) {
	newest := map[string]beat{}
	for _, b := range beats {
		if b.Member != self && b.N > newest[b.Member].N {
			newest[b.Member] = b
		}
	}
	maps.DeleteFunc(all, func(member string, _ *silence) bool { return newest[member].N == 0 })
	for member, b := range newest {
		s := all[member]
		if s == nil || b.N > s.N {
			all[member] = &silence{beat: b}
			continue // The member has sent a new beat.
		}
		s.missed++
		if !s.over && s.missed >= max(s.Patience, leastPatience) {
			// It has missed as many beats as it may, and the group has not been told yet.
			silent = append(silent, member)
		}
	}
	return silent
}

// excuse follows a beat of its own that has failed or was late. The others get time to find the coordinator again.
func (all silences) excuse() {
	for _, s := range all {
		s.missed = -leastPatience
	}
}

// patience returns how many beats this member may miss. w.mu is held.
func (w *Owner) patience() int {
	if time.Since(w.evictedAt) > calmAfter {
		w.patient = leastPatience
	}
	return w.patient
}

// pulse beats for the member that cl is, until ctx ends.
func (w *Owner) pulse(ctx context.Context, cl *kgo.Client, topic string) {
	var beating sync.WaitGroup
	defer beating.Wait()
	due := make(chan struct{}, 1)
	tick := time.NewTicker(beatPace)
	defer tick.Stop()
	beating.Go(func() { w.beatWhen(ctx, due, cl, topic) })
	for {
		w.mu.Lock()
		if w.slept() {
			w.confirmed = time.Time{}
			w.kick()
		}
		w.awake = time.Now()
		w.tell()
		w.mu.Unlock()
		select {
		case <-tick.C:
			turn.Wake(due)
		case <-ctx.Done():
			return
		}
	}
}

// slept reports whether the process has stood still for so long that another member may have evicted it. w.mu is held.
func (w *Owner) slept() bool {
	return w.watched && max(time.Since(w.awake), time.Since(w.awake.Round(0))) >= time.Duration(w.patience())*beatPace
}

func (w *Owner) beatWhen(ctx context.Context, due <-chan struct{}, member *kgo.Client, topic string) {
	versions := kversion.Stable() // later ones need the topic's id, or come in batches
	versions.SetMaxKeyVersion(int16(kmsg.OffsetCommit), 8)
	versions.SetMaxKeyVersion(int16(kmsg.OffsetFetch), 7)
	versions.SetMaxKeyVersion(int16(kmsg.FindCoordinator), 3)
	// A commit that waits for replicas must not hold up the connection of the heartbeats.
	var clients [2]*kgo.Client
	for i := range clients {
		opts := append(slices.Clone(w.o.Client), kgo.ClientID(clientid.Owner), kgo.MaxVersions(versions), kgo.RequestRetries(0))
		cl, err := kgo.NewClient(opts...)
		if err != nil {
			w.log.Warn("other instances will notice only after a session if this one dies", "err", err)
			return
		}
		defer cl.Close()
		clients[i] = cl
	}
	b := &beater{cl: clients[0], aside: clients[1], group: w.o.group, topic: topic}
	others := silences{}
	for n, was := int64(1), ""; turn.Wait(ctx, due); n++ {
		id, generation := member.GroupMetadata()
		w.mu.Lock()
		if id != "" && was != "" && id != was { // only a member that the group has dropped gets another id
			w.patient = min(2*w.patience(), mostPatience)
			w.evictedAt = time.Now()
		}
		was = cmp.Or(id, was)
		own := beat{id, n, w.patience()}
		parts := slices.Collect(maps.Keys(w.assigned))
		w.mu.Unlock()
		if id == "" || len(parts) == 0 {
			continue
		}
		began := time.Now()
		beats, err := b.exchange(ctx, own, generation, slices.Min(parts))
		if time.Since(began) >= lateAfter {
			others.excuse()
		} else if err == nil {
			err = w.evict(ctx, b, others, others.count(id, beats))
		}
		if err != nil {
			w.log.Debug("beat not answered", "group", w.o.group, "err", err)
			others.excuse()
			b.coordinator = nil
		}
		w.mu.Lock()
		w.watched = slices.ContainsFunc(slices.Collect(maps.Values(others)), func(s *silence) bool { return !s.over })
		w.mu.Unlock()
	}
}

// evict removes members from the group. Most have left by themselves.
func (w *Owner) evict(ctx context.Context, b *beater, others silences, members []string) error {
	if len(members) == 0 {
		return nil
	}
	req := kmsg.NewPtrLeaveGroupRequest()
	req.Group = b.group
	for _, id := range members {
		req.Members = append(req.Members, kmsg.LeaveGroupRequestMember{MemberID: id})
	}
	ctx, cancel := b.whileCoordinator(ctx)
	defer cancel()
	resp, err := req.RequestWith(ctx, b.coordinator)
	if err != nil {
		return err
	}
	for _, m := range resp.Members {
		if s := others[m.MemberID]; s != nil {
			s.over = true
			if m.ErrorCode == 0 {
				w.log.Warn("an instance has fallen silent, so its partitions are taken over", "group", b.group, "member", m.MemberID)
			}
		}
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

// beater talks to the group's coordinator.
type beater struct {
	cl           *kgo.Client
	aside        *kgo.Client // for questions that must not queue behind a late beat
	group, topic string
	coordinator  *kgo.Broker // nil if it must be looked up
	node         int32       // its id
}

// whileCoordinator returns the context for a request, which may be late unless another broker has become the coordinator.
func (b *beater) whileCoordinator(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, beatLimit)
	var asking sync.WaitGroup
	asking.Go(func() {
		for pause := lateAfter; backoff.Sleep(ctx, pause); pause = beatPace {
			limit, done := context.WithTimeout(ctx, lateAfter) // it may have reached the silent broker
			node, err := b.lookUp(limit, b.aside)
			done()
			if err == nil && node != b.node {
				cancel()
			}
		}
	})
	return ctx, func() {
		cancel()
		asking.Wait()
	}
}

// exchange stores a beat, and then reads all.
func (b *beater) exchange(ctx context.Context, own beat, generation, partition int32) ([]beat, error) {
	if b.coordinator == nil {
		if err := b.find(ctx); err != nil {
			return nil, fmt.Errorf("find the coordinator: %w", err)
		}
	}
	ctx, cancel := b.whileCoordinator(ctx)
	defer cancel()
	if err := b.store(ctx, own, generation, partition); err != nil {
		return nil, fmt.Errorf("commit: %w", err)
	}
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = b.group
	resp, err := req.RequestWith(ctx, b.coordinator)
	if err != nil {
		return nil, err
	}
	var beats []beat
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if x := (beat{}); p.Metadata != nil && json.Unmarshal([]byte(*p.Metadata), &x) == nil { // any other commit is no beat
				beats = append(beats, x)
			}
		}
	}
	return beats, kerr.ErrorForCode(resp.ErrorCode)
}

// find also dials.
func (b *beater) find(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 3*lateAfter)
	defer cancel()
	b.node, err = b.lookUp(ctx, b.cl)
	if err != nil {
		return err
	}
	b.coordinator = b.cl.Broker(int(b.node))
	_, err = b.coordinator.Request(ctx, kmsg.NewPtrApiVersionsRequest())
	return err
}

func (b *beater) lookUp(ctx context.Context, cl *kgo.Client) (node int32, _ error) {
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorKey = b.group
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return 0, err
	}
	return resp.NodeID, kerr.ErrorForCode(resp.ErrorCode)
}

func (b *beater) store(ctx context.Context, own beat, generation, partition int32) error {
	text, err := json.Marshal(own)
	if err != nil {
		return err
	}
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Partition = partition
	p.Offset = -1 // so that no monitor shows a lag
	p.Metadata = new(string(text))
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = b.group
	req.MemberID = own.Member
	req.Generation = generation
	req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: b.topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{p}}}
	resp, err := req.RequestWith(ctx, b.coordinator)
	if err != nil {
		return err
	}
	err = errors.New("the answer lacks the partition")
	if len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == 1 {
		err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	}
	return err
}

// urgently returns what the member's client needs if clients wait for it. It hears of a rebalance at once, and outlasts the
// election of a coordinator.
func (w *Owner) urgently() []kgo.Opt {
	session := w.o.SessionTimeout
	return []kgo.Opt{
		kgo.HeartbeatInterval(beatPace),
		kgo.RetryBackoffFn(func(tries int) time.Duration { return min(time.Duration(tries)*beatPace/4, beatPace) }),
		kgo.RequestRetries(int(graceSessions * session / beatPace)),
		kgo.RetryTimeoutFn(func(key int16) time.Duration {
			if kmsg.Key(key) == kmsg.Heartbeat {
				return graceSessions * session
			}
			return session
		}),
	}
}

// graceSessions is how long an urgent member does without its coordinator. Kafka needs nearly one to replace a dead broker.
const graceSessions = 2
