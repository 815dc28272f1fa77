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

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
)

// Brokers allow no session timeout below 6 s, which is too long when clients wait for a dead instance to be replaced. So with zero loss,
// each member frequently sends an offset commit as a sign of life, called a beat. A member evicts another member whose beats have stopped
// while its own beats succeed (M30). This needs no common clock. A stalled coordinator causes no eviction, and a member that has never sent
// a beat is not evicted.
//
// Kafka's fencing of the ledger's writers keeps a takeover safe. So a wrong eviction only costs some hidden batches and a short wait.

const (
	beatInterval = 250 * time.Millisecond
	// lateAfter is how long a member waits for the coordinator's response before it checks whether the coordinator has changed. The wait
	// ends before other members would evict this member.
	lateAfter = time.Second
	// beatTimeout limits a request while the coordinator stays the same. It is long, because a timeout closes the connection. During the
	// new login, this member could send no signs of life (beats), and might be evicted.
	beatTimeout = 5 * time.Second
	// minAllowedMisses is how many signs of life (beats) a member may normally miss before it is evicted from the group.
	minAllowedMisses = 6
	// Each time that a live member is evicted, the number of signs of life (beats) that it may miss doubles. So a busy machine doesn't
	// cause endless evictions. The number rises up to maxAllowedMisses, and is reset after resetMissesAfter without an eviction.
	maxAllowedMisses = 8 * minAllowedMisses
	resetMissesAfter = 10 * time.Minute
)

// beat is the sign of life that an instance sends several times a second, so that other instances notice its death before its group session
// expires. It is sent as the metadata of an offset commit without an offset, for the member's lowest ledger partition.
type beat struct {
	Member        string `json:"member"`
	N             int64  `json:"n"`
	AllowedMisses int    `json:"patience"`
}

// peerTable tracks the signs of life (beats) of the other instances in the consumer group, by member id. It is used to find dead instances
// and evict them from the group.
type peerTable map[string]*peerState

// peerState holds another instance's latest sign of life (beat), and how many beats that instance has missed since. An instance that misses
// too many is evicted from the consumer group.
type peerState struct {
	beat
	missed  int
	evicted bool // a LeaveGroup request for the member has been sent
}

// countMisses updates the table with beats, the latest signs of life of the instances in the consumer group. It returns the other members
// that have missed too many beats.
//
// self is this instance's member id. Call countMisses only after this instance's own beat has succeeded, so that a stalled coordinator
// causes no eviction.
func (all peerTable) countMisses(self string, beats []beat) (silent []string) {
	newest := map[string]beat{}
	for _, b := range beats {
		if b.Member != self && b.N > newest[b.Member].N {
			newest[b.Member] = b
		}
	}
	maps.DeleteFunc(all, func(member string, _ *peerState) bool { return newest[member].N == 0 })
	for member, b := range newest {
		s := all[member]
		if s == nil || b.N > s.N {
			all[member] = &peerState{beat: b}
			continue // The member has sent a new beat.
		}
		s.missed++
		if !s.evicted && s.missed >= max(s.AllowedMisses, minAllowedMisses) {
			// The member has missed as many beats as it may, and has not been evicted yet.
			silent = append(silent, member)
		}
	}
	return silent
}

// grantGrace lets the other members miss more signs of life (beats) before this member evicts them. It is called when this member's own
// beat has failed or was delayed. The coordinator may then have moved, and the other members need time to find it too.
func (all peerTable) grantGrace() {
	for _, s := range all {
		s.missed = -minAllowedMisses
	}
}

// currentAllowedMisses returns how many signs of life (beats) this member may miss before it is evicted. The caller must hold w.mu.
func (w *GroupMember) currentAllowedMisses() int {
	if time.Since(w.evictedAt) > resetMissesAfter {
		w.allowedMisses = minAllowedMisses
	}
	return w.allowedMisses
}

// runBeats sends signs of life (beats) for the group member cl, until ctx ends.
func (w *GroupMember) runBeats(ctx context.Context, cl *kgo.Client, topic string) {
	var beating sync.WaitGroup
	defer beating.Wait()
	due := make(chan struct{}, 1)
	tick := time.NewTicker(beatInterval)
	defer tick.Stop()
	beating.Go(func() { w.sendBeats(ctx, due, cl, topic) })
	for {
		w.mu.Lock()
		if w.wasSuspended() {
			w.confirmed = time.Time{}
			w.requestHeartbeat()
		}
		w.awake = time.Now()
		w.notifyIfChanged()
		w.mu.Unlock()
		select {
		case <-tick.C:
			ctxsync.Wake(due)
		case <-ctx.Done():
			return
		}
	}
}

// wasSuspended reports whether the process was paused, and the pause was long enough for another member to evict this one. The caller must
// hold w.mu.
func (w *GroupMember) wasSuspended() bool {
	return w.watched && max(time.Since(w.awake), time.Since(w.awake.Round(0))) >= time.Duration(w.currentAllowedMisses())*beatInterval
}

func (w *GroupMember) sendBeats(ctx context.Context, due <-chan struct{}, member *kgo.Client, topic string) {
	versions := kversion.Stable() // The versions are capped, because later versions need the topic's id, or are batched.
	versions.SetMaxKeyVersion(int16(kmsg.OffsetCommit), 8)
	versions.SetMaxKeyVersion(int16(kmsg.OffsetFetch), 7)
	versions.SetMaxKeyVersion(int16(kmsg.FindCoordinator), 3)
	// The offset commits that serve as signs of life don't use the group member's Kafka client. A commit may wait for replicas, and would
	// block the group's Heartbeat requests on the same connection.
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
	b := &beatClient{cl: clients[0], lookupClient: clients[1], group: w.o.group, topic: topic}
	others := peerTable{}
	for n, was := int64(1), ""; ctxsync.Wait(ctx, due); n++ {
		id, generation := member.GroupMetadata()
		w.mu.Lock()
		if id != "" && was != "" && id != was { // A member gets a new id only if the group has dropped it.
			w.allowedMisses = min(2*w.currentAllowedMisses(), maxAllowedMisses)
			w.evictedAt = time.Now()
		}
		was = cmp.Or(id, was)
		own := beat{id, n, w.currentAllowedMisses()}
		parts := slices.Collect(maps.Keys(w.assigned))
		w.mu.Unlock()
		if id == "" || len(parts) == 0 {
			continue
		}
		began := time.Now()
		beats, err := b.exchange(ctx, own, generation, slices.Min(parts))
		if time.Since(began) >= lateAfter {
			others.grantGrace()
		} else if err == nil {
			err = w.evict(ctx, b, others, others.countMisses(id, beats))
		}
		if err != nil {
			w.log.Debug("beat not answered", "group", w.o.group, "err", err)
			others.grantGrace()
			b.coordinator = nil
		}
		w.mu.Lock()
		w.watched = slices.ContainsFunc(slices.Collect(maps.Values(others)), func(s *peerState) bool { return !s.evicted })
		w.mu.Unlock()
	}
}

// evict removes silent instances from the instances' consumer group, given their member ids. An instance that has left the group by itself
// falls silent too. So most of the ids are already unknown to the coordinator, which is harmless.
func (w *GroupMember) evict(ctx context.Context, b *beatClient, others peerTable, members []string) error {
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
			s.evicted = true
			if m.ErrorCode == 0 {
				w.log.Warn("an instance has fallen silent, so its partitions are taken over", "group", b.group, "member", m.MemberID)
			}
		}
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

// beatClient is the Kafka client that commits this instance's signs of life (beats) to the group coordinator, and fetches the other
// instances' beats.
type beatClient struct {
	cl           *kgo.Client
	lookupClient *kgo.Client // lookupClient sends FindCoordinator requests, which must not queue behind a delayed offset commit.
	group, topic string
	coordinator  *kgo.Broker // nil if the coordinator must be looked up
	node         int32       // the coordinator's broker id
}

// whileCoordinator returns the context for a request to the coordinator. The context lasts up to beatTimeout, but is cancelled early if
// another broker has become the coordinator.
func (b *beatClient) whileCoordinator(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, beatTimeout)
	var asking sync.WaitGroup
	asking.Go(func() {
		for pause := lateAfter; backoff.Sleep(ctx, pause); pause = beatInterval {
			// The lookup has its own timeout, because it may be sent to the old coordinator, which is not responding.
			limit, done := context.WithTimeout(ctx, lateAfter)
			node, err := b.lookUp(limit, b.lookupClient)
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

// exchange commits this member's sign of life (beat), and then fetches the beats of all members.
func (b *beatClient) exchange(ctx context.Context, own beat, generation, partition int32) ([]beat, error) {
	if b.coordinator == nil {
		if err := b.connect(ctx); err != nil {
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
			if x := (beat{}); p.Metadata != nil && json.Unmarshal([]byte(*p.Metadata), &x) == nil {
				// Commits with other metadata are not beats.
				beats = append(beats, x)
			}
		}
	}
	return beats, kerr.ErrorForCode(resp.ErrorCode)
}

// connect looks the coordinator up, and opens a connection to it.
func (b *beatClient) connect(ctx context.Context) (err error) {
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

func (b *beatClient) lookUp(ctx context.Context, cl *kgo.Client) (node int32, _ error) {
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorKey = b.group
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return 0, err
	}
	return resp.NodeID, kerr.ErrorForCode(resp.ErrorCode)
}

func (b *beatClient) store(ctx context.Context, own beat, generation, partition int32) error {
	text, err := json.Marshal(own)
	if err != nil {
		return err
	}
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Partition = partition
	p.Offset = -1 // The commit has no offset, so that monitoring tools show no lag.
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

// urgentOptions returns additional options for the Kafka client with which the instance joins the instances' consumer group. They are for
// zero_loss, where producers wait while no instance mirrors a partition. With these options, the instance notices a rebalance at once, and
// outlasts the election of a new coordinator.
func (w *GroupMember) urgentOptions() []kgo.Opt {
	session := w.o.SessionTimeout
	return []kgo.Opt{
		kgo.HeartbeatInterval(beatInterval),
		kgo.RetryBackoffFn(func(tries int) time.Duration { return min(time.Duration(tries)*beatInterval/4, beatInterval) }),
		kgo.RequestRetries(int(graceSessions * session / beatInterval)),
		kgo.RetryTimeoutFn(func(key int16) time.Duration {
			if kmsg.Key(key) == kmsg.Heartbeat {
				return graceSessions * session
			}
			return session
		}),
	}
}

// graceSessions is the number of session timeouts for which a member keeps its partitions without reaching the coordinator, if
// [MemberOptions.Urgent] returns true. Kafka needs nearly one session timeout to replace a dead broker.
const graceSessions = 2
