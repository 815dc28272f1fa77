package ownership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Group is the consumer group that assigns the ledger's partitions to instances.
const Group = ledger.Group

// DefaultSessionTimeout is within the 6 s to 30 min that brokers allow by default (group.min.session.timeout.ms,
// group.max.session.timeout.ms).
const DefaultSessionTimeout = 10 * time.Second

// MemberOptions configures a [GroupMember], an instance's member of the consumer group that divides the mirroring work among the instances.
// Only Client is required.
type MemberOptions struct {
	Client []kgo.Opt // the client options for connecting to the destination
	Logger *slog.Logger
	// SessionTimeout is how long the group keeps a member that sends no heartbeats. After 80% of this time without a successful heartbeat,
	// the member gives up its ledger partitions by itself (M20).
	SessionTimeout time.Duration
	// InstanceID makes the membership static (KIP-345): a restart within the
	// session timeout gets its partitions back without a rebalance.
	InstanceID string
	// Guest keeps the instance out of the group, so that it owns nothing.
	Guest bool
	// Release is called before ledger partitions go to another instance, and at the end of Run. An instance mirrors the partitions whose
	// states are stored in its ledger partitions. Release must end that mirroring, and write the last checkpoints. The group waits for
	// Release, whose ctx lasts one session timeout. Release is not called for ledger partitions that the instance has already ceased to
	// own.
	Release func(ctx context.Context, partitions []int32)
	// Topic returns the name of the ledger topic. If Topic is nil, the member looks the name up on the destination before each new
	// membership, which costs a login.
	Topic func() string
	// Urgent is set if producers wait while a partition is not being mirrored, as with zero_loss. The members then evict dead instances
	// quickly (zeroloss_eviction.go).
	//
	// The function reports whether this instance can read the ledger, and so would notice that another instance has taken over. While it
	// returns true, the member keeps its partitions longer without a successful heartbeat.
	Urgent func() (reads bool)

	group string // for tests
}

// GroupMember is an instance's member of the consumer group that divides the ledger's partitions, and with them the mirroring work, among
// the instances. The result of [GroupMember.Owned] is valid until [GroupMember.Changes] fires, and is empty whenever ownership is
// uncertain.
type GroupMember struct {
	o   MemberOptions
	log *slog.Logger

	heartbeatNow chan struct{} // triggers an immediate heartbeat
	stay         atomic.Bool   // set by Stay

	mu             sync.Mutex
	assigned       map[int32]bool
	fenced         map[int32]time.Time
	revoking       map[int32]bool
	confirmed      time.Time // when the last successful heartbeat was sent
	firstConfirmed time.Time // when this membership was first confirmed
	replaced       int       // how many times in a row a new membership was replaced by another join with the same instance id
	owned          []int32   // the owned ledger partitions when Changes last fired
	changed        chan struct{}
	fatal          error
	fatalCh        chan struct{}
	rejoin         chan struct{} // ends this membership and begins another

	// The following fields are used by zeroloss_eviction.go.
	awake         time.Time // when the process was last seen running
	watched       bool      // whether another member is running that would evict this member for falling silent
	allowedMisses int
	evictedAt     time.Time
}

// NewGroupMember returns a GroupMember, which opens no connection until Run is called.
func NewGroupMember(o MemberOptions) (*GroupMember, error) {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.SessionTimeout = cmp.Or(o.SessionTimeout, DefaultSessionTimeout)
	o.group = cmp.Or(o.group, Group)
	if o.Release == nil {
		o.Release = func(context.Context, []int32) {}
	}
	if o.SessionTimeout < time.Second {
		return nil, fmt.Errorf("instance.session_timeout is %v, must be 1s or more", o.SessionTimeout)
	}
	return &GroupMember{
		o:            o,
		log:          o.Logger,
		heartbeatNow: make(chan struct{}, 1),
		assigned:     map[int32]bool{},
		fenced:       map[int32]time.Time{},
		revoking:     map[int32]bool{},
		changed:      make(chan struct{}),
		fatalCh:      make(chan struct{}),
		rejoin:       make(chan struct{}, 1),
	}, nil
}

// Owned returns the ledger partitions that this instance owns now, sorted.
func (w *GroupMember) Owned() []int32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	// Bring w.owned up to date first. Later changes are detected by comparison with w.owned, so it must equal the result that the caller
	// gets.
	w.notifyIfChanged()
	return slices.Clone(w.owned)
}

// Changes returns a channel that is closed at the next change of Owned. Call it before Owned, so that no change is
// missed.
func (w *GroupMember) Changes() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

// Healthy reports whether the group has confirmed this member within the last 80% of the session timeout.
func (w *GroupMember) Healthy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.o.Guest || w.healthy()
}

// Deadline returns when the instance loses its ledger partitions, unless another heartbeat succeeds before then. It is zero before the
// first successful heartbeat.
func (w *GroupMember) Deadline() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.deadline()
}

// Fenced must be called when Kafka has fenced a write to ledger partition n. The partition then counts as not owned until a later heartbeat
// has succeeded.
//
// Such a heartbeat shows that the partition was not reassigned. In that case the fencing had another cause: a transaction timeout, or a
// delayed request from the partition's former writer.
func (w *GroupMember) Fenced(n int32) {
	w.mu.Lock()
	w.fenced[n] = time.Now()
	w.notifyIfChanged()
	w.mu.Unlock()
	w.requestHeartbeat()
}

func (w *GroupMember) deadline() time.Time {
	if w.confirmed.IsZero() {
		return time.Time{}
	}
	return w.confirmed.Add(w.o.SessionTimeout * 4 / 5)
}

// healthy reports whether the last successful heartbeat is recent enough. It checks both the monotonic clock and the wall clock. The
// monotonic clock stands still while the machine is suspended, and the wall clock may be set back.
func (w *GroupMember) healthy() bool {
	now := time.Now()
	end := w.deadline()
	if w.o.Urgent != nil && !end.IsZero() {
		if w.wasSuspended() {
			return false
		} else if w.o.Urgent() {
			end = w.confirmed.Add(graceSessions * w.o.SessionTimeout)
		}
	}
	return now.Before(end) && now.Round(0).Before(end.Round(0))
}

// ownedNow returns the ledger partitions that are owned at this moment. The caller must hold w.mu.
func (w *GroupMember) ownedNow() []int32 {
	if !w.healthy() {
		return nil
	}
	var out []int32
	for n := range w.assigned {
		if _, ok := w.fenced[n]; !ok {
			out = append(out, n)
		}
	}
	slices.Sort(out)
	return out
}

// notifyIfChanged fires Changes if the owned partitions have changed. The caller must hold w.mu.
func (w *GroupMember) notifyIfChanged() {
	n := w.ownedNow()
	if slices.Equal(n, w.owned) {
		return
	}
	w.owned = n
	close(w.changed)
	w.changed = make(chan struct{})
}

func (w *GroupMember) requestHeartbeat() { ctxsync.Wake(w.heartbeatNow) }

// Stay makes Run end without leaving the group, if membership is static. The next GroupMember with the same InstanceID then continues at
// once.
func (w *GroupMember) Stay() { w.stay.Store(true) }

// Run takes part in the group until ctx ends. Then it releases its partitions and leaves the group. It returns only errors that a retry
// can't fix.
func (w *GroupMember) Run(ctx context.Context) error {
	if w.o.Guest {
		<-ctx.Done()
		return nil
	}
	for {
		if again, err := w.runMembership(ctx); err != nil || !again {
			return err
		}
	}
}

// topic waits until the name of the ledger topic is known, and returns it. It returns "" if ctx ends first.
func (w *GroupMember) topic(ctx context.Context) (string, error) {
	if w.o.Topic != nil {
		return w.o.Topic(), nil
	}
	cl, err := kgo.NewClient(append(slices.Clone(w.o.Client), kgo.ClientID(clientid.Owner))...)
	if err != nil {
		return "", fmt.Errorf("client for group %s: %w", w.o.group, err)
	}
	defer cl.Close()
	for pauses := backoff.New(20*time.Millisecond, time.Second); ; { // Errors are ignored, because the ledger's reader reports them.
		if name, _ := ledger.Locate(ctx, cl); name != "" || !pauses.Sleep(ctx) {
			return name, nil
		}
	}
}

// runMembership runs one Kafka client as a member of the group. again reports that the coordinator has replaced this member, and that a new
// client should join.
func (w *GroupMember) runMembership(ctx context.Context) (again bool, err error) {
	topic, err := w.topic(ctx)
	if topic == "" {
		return false, err
	}
	opts := append(
		slices.Clone(w.o.Client),
		kgo.ClientID(clientid.Owner),
		kgo.ConsumerGroup(w.o.group),
		kgo.ConsumeTopics(topic),
		kgo.Balancers(kgo.CooperativeStickyBalancer()),
		kgo.SessionTimeout(w.o.SessionTimeout),
		kgo.HeartbeatInterval(w.o.SessionTimeout/3),
		// The rebalance timeout must outlast a call of Release, or the group would drop the member during the call.
		kgo.RebalanceTimeout(3*w.o.SessionTimeout),
		// The client gives up early on a hanging coordinator, also at shutdown.
		kgo.RequestTimeoutOverhead(max(w.o.SessionTimeout/2, time.Second)),
		kgo.RetryTimeout(w.o.SessionTimeout),
		kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, m map[string][]int32) { w.assign(m[topic]) }),
		kgo.OnPartitionsRevoked(func(_ context.Context, _ *kgo.Client, m map[string][]int32) { w.revoke(ctx, m[topic]) }),
		kgo.OnPartitionsLost(func(_ context.Context, _ *kgo.Client, m map[string][]int32) { w.lose(m[topic]) }),
		kgo.WithHooks(groupErrorHook(w.handleGroupError)),
	)
	if w.o.InstanceID != "" {
		opts = append(opts, kgo.InstanceID(w.o.InstanceID))
	}
	if w.o.Urgent != nil {
		opts = append(opts, w.urgentOptions()...)
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return false, fmt.Errorf("client for group %s: %w", w.o.group, err)
	}
	// This client only takes part in the group, and fetches nothing. The ledger's reader has its own client.
	cl.PauseFetchTopics(topic)

	var wg sync.WaitGroup
	loop, stop := context.WithCancel(context.WithoutCancel(ctx))
	wg.Go(func() { w.runHeartbeats(loop, cl) })
	wg.Go(func() { w.drain(loop, cl) })
	if w.o.Urgent != nil {
		wg.Go(func() { w.runBeats(loop, cl, topic) })
	}
	select {
	case <-ctx.Done():
	case <-w.fatalCh:
	case <-w.rejoin:
		again = true
	}
	// Heartbeats continue while the client releases its partitions and leaves the group.
	member, _ := cl.GroupMetadata()
	cl.CloseAllowingRebalance()
	w.revoke(ctx, w.assignedPartitions())
	stop()
	wg.Wait()

	static := w.o.InstanceID != "" && member != ""
	if static && !again && !w.stay.Load() {
		// The instance will not join again, and [GroupMember.Stay] was not called. If the instance didn't leave, other instances would get
		// its partitions only after its session has expired.
		w.leave(ctx, member)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.confirmed = time.Time{}
	w.firstConfirmed = time.Time{}
	w.watched = false
	w.notifyIfChanged()
	return again && w.fatal == nil, w.fatal
}

// leave takes a static member out of the group, which the client library doesn't do. Other instances would otherwise
// wait for its session to expire.
func (w *GroupMember) leave(ctx context.Context, member string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), max(w.o.SessionTimeout/4, time.Second))
	defer cancel()
	cl, err := kgo.NewClient(append(slices.Clone(w.o.Client), kgo.ClientID(clientid.Owner))...)
	if err == nil {
		defer cl.Close()
		req := kmsg.NewPtrLeaveGroupRequest()
		req.Group = w.o.group
		m := kmsg.NewLeaveGroupRequestMember()
		m.MemberID = member
		m.InstanceID = &w.o.InstanceID
		req.Members = append(req.Members, m)
		_, err = req.RequestWith(ctx, cl) // The response's error code is ignored, because an unknown member has already left.
	}
	if err != nil {
		w.log.Warn("could not leave the group: other instances take over when the session ends", "group", w.o.group, "err", err)
	}
}

// assign is called by the Kafka client when the group assigns partitions to this member.
func (w *GroupMember) assign(ps []int32) {
	w.mu.Lock()
	for _, n := range ps {
		w.assigned[n] = true
		delete(w.fenced, n)
	}
	w.notifyIfChanged()
	w.mu.Unlock()
	w.requestHeartbeat()
	if len(ps) > 0 {
		w.log.Info("ledger partitions assigned", "count", len(ps), "partitions", formatPartitions(ps))
	}
}

// revoke is called by the Kafka client before partitions go to another member. The group waits until revoke returns.
func (w *GroupMember) revoke(ctx context.Context, ps []int32) {
	w.mu.Lock()
	owned := w.ownedNow()
	var release []int32
	for _, n := range ps {
		// Mark even a partition that doesn't count as owned now because Kafka has fenced a write to it. A successful heartbeat during
		// w.o.Release would make it count as owned again.
		w.revoking[n] = true
		if slices.Contains(owned, n) {
			release = append(release, n)
		}
	}
	w.mu.Unlock()
	if len(release) > 0 {
		w.log.Info("ledger partitions handed over", "count", len(release), "partitions", formatPartitions(release))
		rctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.o.SessionTimeout)
		w.o.Release(rctx, release)
		cancel()
	}
	w.lose(ps)
}

func (w *GroupMember) lose(ps []int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range ps {
		delete(w.assigned, n)
		delete(w.fenced, n)
		delete(w.revoking, n)
	}
	w.notifyIfChanged()
}

// HandsOver reports whether the consumer group is revoking partition n of the ledger topic from this instance, in order to assign it to
// another instance.
func (w *GroupMember) HandsOver(n int32) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.revoking[n]
}

func (w *GroupMember) assignedPartitions() []int32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []int32
	for n := range w.assigned {
		out = append(out, n)
	}
	return out
}

// groupErrorHook adapts a function to [kgo.HookGroupManageError], so that the function receives the errors of the Kafka client's group
// membership.
type groupErrorHook func(error)

func (f groupErrorHook) OnGroupManageError(err error) { f(err) }

func (w *GroupMember) handleGroupError(err error) {
	switch {
	case errors.Is(err, kerr.FencedInstanceID):
		w.handleFencedInstance(err)
	case errors.Is(err, kerr.InvalidSessionTimeout):
		w.fail(fmt.Errorf("group %s: instance.session_timeout %v is outside of what the destination allows "+
			"(group.min.session.timeout.ms, group.max.session.timeout.ms): %w", w.o.group, w.o.SessionTimeout, err))
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		w.log.Error("no right to join the group: grant Read and Describe on it", "group", w.o.group, "err", err)
	default:
		w.mu.Lock()
		w.firstConfirmed = time.Time{}
		w.mu.Unlock()
		w.log.Warn("group membership lost; joining again", "group", w.o.group, "err", err)
	}
}

// maxReplaced limits how many times in a row the instance joins the group again after FENCED_INSTANCE_ID. The error may come from the
// instance's own delayed join, but if it keeps coming, another instance has the same id.
const maxReplaced = 2

// handleFencedInstance handles FENCED_INSTANCE_ID, which means that a later join has used the same instance.id. That join may be this
// instance's own: a hanging coordinator can process an abandoned join, or the join of a killed process, after the current join. So a member
// that joined less than one session timeout ago joins again.
//
// If the member joined earlier, the later join is taken to come from another running instance with the same id. This instance then exits.
func (w *GroupMember) handleFencedInstance(err error) {
	w.mu.Lock()
	if !w.firstConfirmed.IsZero() && time.Since(w.firstConfirmed) > w.o.SessionTimeout {
		w.replaced = maxReplaced
	}
	w.replaced++
	n := w.replaced
	w.mu.Unlock()
	if n > maxReplaced {
		w.fail(fmt.Errorf("group %s: another instance runs with instance.id %q: give each its own: %w", w.o.group, w.o.InstanceID, err))
		return
	}
	w.log.Warn("group membership replaced; joining again", "group", w.o.group, "err", err)
	ctxsync.Wake(w.rejoin)
}

func (w *GroupMember) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fatal == nil {
		w.fatal = err
		close(w.fatalCh)
	}
}

// drain polls the client, which returns only errors because fetching is paused.
func (w *GroupMember) drain(ctx context.Context, cl *kgo.Client) {
	for ctx.Err() == nil {
		fs := cl.PollFetches(ctx)
		if fs.IsClientClosed() {
			return
		}
	}
}

// formatPartitions formats partition numbers for the log. Of a long list, it shows the first eight and the last.
func formatPartitions(ps []int32) string {
	ps = slices.Sorted(slices.Values(ps))
	var b strings.Builder
	for i, n := range ps {
		if i == 8 {
			fmt.Fprintf(&b, " … %d", ps[len(ps)-1])
			break
		}
		fmt.Fprintf(&b, " %d", n)
	}
	return strings.TrimSpace(b.String())
}
