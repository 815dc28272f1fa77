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

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// Group is the consumer group that assigns the ledger's partitions to instances.
const Group = ledger.Group

// DefaultSessionTimeout is within the 6 s to 30 min that brokers allow by default (group.min.session.timeout.ms,
// group.max.session.timeout.ms).
const DefaultSessionTimeout = 10 * time.Second

// OwnerOptions configures an [Owner]. Only Client is required.
type OwnerOptions struct {
	Client []kgo.Opt // how the destination is reached
	Logger *slog.Logger
	// SessionTimeout is how long the group keeps a silent member. After 0.8
	// of it without a confirmed heartbeat an owner stops by itself (M20).
	SessionTimeout time.Duration
	// InstanceID makes the membership static (KIP-345): a restart within the
	// session timeout gets its partitions back without a rebalance.
	InstanceID string
	// Guest keeps the instance out of the group, so that it owns nothing.
	Guest bool
	// Release is called before ledger partitions go to another instance, and at the end of Run. It must end their
	// mirrored partitions and write the last checkpoints. The group waits for it, and its ctx lasts one session
	// timeout. It is not called for ledger partitions that are already lost.
	Release func(ctx context.Context, partitions []int32)
	// Topic returns the ledger's name. If it is nil, each membership first asks the destination, which costs a login.
	Topic func() string
	// Urgent says that clients wait while a partition has no owner (zeroloss_eviction.go). It reports whether the instance would see a
	// successor's records in the ledger, and is nil otherwise.
	Urgent func() (reads bool)

	group string // for tests
}

// Owner is an instance's member of the group. The result of [Owner.Owned] holds until [Owner.Changes] fires, and is
// empty whenever ownership is uncertain.
type Owner struct {
	o   OwnerOptions
	log *slog.Logger

	beat chan struct{} // asks for a heartbeat now
	stay atomic.Bool   // set by Stay

	mu        sync.Mutex
	assigned  map[int32]bool
	fenced    map[int32]time.Time
	handing   map[int32]bool // partitions that are being revoked
	confirmed time.Time      // when the last successful heartbeat was sent
	since     time.Time      // when this membership was confirmed first
	replaced  int            // times in a row that a young membership was replaced
	owned     []int32        // the partitions as of the last change
	changed   chan struct{}
	fatal     error
	fatalCh   chan struct{}
	rejoin    chan struct{} // ends this membership and begins another

	// These belong to zeroloss_eviction.go.
	awake     time.Time // when the process was last seen running
	watched   bool      // another member reads its beats
	patient   int
	evictedAt time.Time
}

// NewOwner returns an Owner. It connects nothing before Run.
func NewOwner(o OwnerOptions) (*Owner, error) {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.SessionTimeout = cmp.Or(o.SessionTimeout, DefaultSessionTimeout)
	o.group = cmp.Or(o.group, Group)
	if o.Release == nil {
		o.Release = func(context.Context, []int32) {}
	}
	if o.SessionTimeout < time.Second {
		return nil, fmt.Errorf("instance.session_timeout is %v, must be 1s or more", o.SessionTimeout)
	}
	return &Owner{
		o:        o,
		log:      o.Logger,
		beat:     make(chan struct{}, 1),
		assigned: map[int32]bool{},
		fenced:   map[int32]time.Time{},
		handing:  map[int32]bool{},
		changed:  make(chan struct{}),
		fatalCh:  make(chan struct{}),
		rejoin:   make(chan struct{}, 1),
	}, nil
}

// Owned returns the ledger partitions that this instance owns now, sorted.
func (w *Owner) Owned() []int32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tell() // Changes must fire for any later difference from this result
	return slices.Clone(w.owned)
}

// Changes returns a channel that is closed at the next change of Owned. Call it before Owned, so that no change is
// missed.
func (w *Owner) Changes() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

// Healthy reports whether the group has confirmed this member within 0.8 of the
// session timeout.
func (w *Owner) Healthy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.o.Guest || w.healthy()
}

// Deadline returns when ownership ends unless the group confirms this instance again. It is zero before the first
// confirmation.
func (w *Owner) Deadline() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.deadline()
}

// Fenced records that a write to ledger partition n was fenced. The partition counts as owned again only when a later
// heartbeat confirms it. In that case the cause was a former owner's last attempt, or a transaction that had timed out.
func (w *Owner) Fenced(n int32) {
	w.mu.Lock()
	w.fenced[n] = time.Now()
	w.tell()
	w.mu.Unlock()
	w.kick()
}

func (w *Owner) deadline() time.Time {
	if w.confirmed.IsZero() {
		return time.Time{}
	}
	return w.confirmed.Add(w.o.SessionTimeout * 4 / 5)
}

// healthy goes by both clocks: the monotonic one stands still while the machine
// is suspended, the wall clock may be set back.
func (w *Owner) healthy() bool {
	now := time.Now()
	end := w.deadline()
	if w.o.Urgent != nil && !end.IsZero() {
		if w.slept() {
			return false
		} else if w.o.Urgent() {
			end = w.confirmed.Add(graceSessions * w.o.SessionTimeout)
		}
	}
	return now.Before(end) && now.Round(0).Before(end.Round(0))
}

// now returns the partitions that are owned at this moment. w.mu is held.
func (w *Owner) now() []int32 {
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

// tell fires Changes if the owned partitions have changed. w.mu is held.
func (w *Owner) tell() {
	n := w.now()
	if slices.Equal(n, w.owned) {
		return
	}
	w.owned = n
	close(w.changed)
	w.changed = make(chan struct{})
}

func (w *Owner) kick() { turn.Wake(w.beat) }

// Stay makes Run end without leaving the group, if membership is static. The next Owner with the same InstanceID then
// continues at once.
func (w *Owner) Stay() { w.stay.Store(true) }

// Run takes part in the group until ctx ends. Then it releases its partitions and leaves. It returns only errors that a
// retry can't mend.
func (w *Owner) Run(ctx context.Context) error {
	if w.o.Guest {
		<-ctx.Done()
		return nil
	}
	for {
		if again, err := w.membership(ctx); err != nil || !again {
			return err
		}
	}
}

// topic waits for the ledger's name. It returns "" if ctx ends first.
func (w *Owner) topic(ctx context.Context) (string, error) {
	if w.o.Topic != nil {
		return w.o.Topic(), nil
	}
	cl, err := kgo.NewClient(append(slices.Clone(w.o.Client), kgo.ClientID(clientid.Owner))...)
	if err != nil {
		return "", fmt.Errorf("client for group %s: %w", w.o.group, err)
	}
	defer cl.Close()
	for pauses := backoff.New(20*time.Millisecond, time.Second); ; { // the ledger's view says what is wrong
		if name, _ := ledger.Locate(ctx, cl); name != "" || !pauses.Sleep(ctx) {
			return name, nil
		}
	}
}

// membership runs one client in the group. again reports that the coordinator replaced it and that another should join.
func (w *Owner) membership(ctx context.Context) (again bool, err error) {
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
		// This must outlast a release, or the group would drop the member meanwhile.
		kgo.RebalanceTimeout(3*w.o.SessionTimeout),
		// The client gives up early on a hanging coordinator, also at shutdown.
		kgo.RequestTimeoutOverhead(max(w.o.SessionTimeout/2, time.Second)),
		kgo.RetryTimeout(w.o.SessionTimeout),
		kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, m map[string][]int32) { w.assign(m[topic]) }),
		kgo.OnPartitionsRevoked(func(_ context.Context, _ *kgo.Client, m map[string][]int32) { w.revoke(ctx, m[topic]) }),
		kgo.OnPartitionsLost(func(_ context.Context, _ *kgo.Client, m map[string][]int32) { w.lose(m[topic]) }),
		kgo.WithHooks(manageErrors(w.manageError)),
	)
	if w.o.InstanceID != "" {
		opts = append(opts, kgo.InstanceID(w.o.InstanceID))
	}
	if w.o.Urgent != nil {
		opts = append(opts, w.urgently()...)
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return false, fmt.Errorf("client for group %s: %w", w.o.group, err)
	}
	// This client only takes part in the group. The ledger's view reads the topic.
	cl.PauseFetchTopics(topic)

	var wg sync.WaitGroup
	loop, stop := context.WithCancel(context.WithoutCancel(ctx))
	wg.Go(func() { w.heartbeats(loop, cl) })
	wg.Go(func() { w.drain(loop, cl) })
	if w.o.Urgent != nil {
		wg.Go(func() { w.pulse(loop, cl, topic) })
	}
	select {
	case <-ctx.Done():
	case <-w.fatalCh:
	case <-w.rejoin:
		again = true
	}
	// Heartbeats go on while the client releases and leaves.
	member, _ := cl.GroupMetadata()
	cl.CloseAllowingRebalance()
	w.revoke(ctx, w.left())
	stop()
	wg.Wait()

	static := w.o.InstanceID != "" && member != ""
	if static && !again && !w.stay.Load() {
		// The instance neither joins again nor was told to [Owner.Stay] for a successor. Unless it leaves, other instances get its
		// partitions only when its session has expired.
		w.leave(ctx, member)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.confirmed = time.Time{}
	w.since = time.Time{}
	w.watched = false
	w.tell()
	return again && w.fatal == nil, w.fatal
}

// leave takes a static member out of the group, which the client library doesn't do. Other instances would otherwise
// wait for its session to expire.
func (w *Owner) leave(ctx context.Context, member string) {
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
		_, err = req.RequestWith(ctx, cl) // an unknown member has left already, so the code is ignored
	}
	if err != nil {
		w.log.Warn("could not leave the group: other instances take over when the session ends", "group", w.o.group, "err", err)
	}
}

// assign is called by the client when the group gives partitions to us.
func (w *Owner) assign(ps []int32) {
	w.mu.Lock()
	for _, n := range ps {
		w.assigned[n] = true
		delete(w.fenced, n)
	}
	w.tell()
	w.mu.Unlock()
	w.kick()
	if len(ps) > 0 {
		w.log.Info("ledger partitions assigned", "count", len(ps), "partitions", brief(ps))
	}
}

// revoke is called by the client before partitions go elsewhere. The group
// waits until it returns.
func (w *Owner) revoke(ctx context.Context, ps []int32) {
	w.mu.Lock()
	owned := w.now()
	var release []int32
	for _, n := range ps {
		w.handing[n] = true // fenced ones too, which a heartbeat may confirm during the release
		if slices.Contains(owned, n) {
			release = append(release, n)
		}
	}
	w.mu.Unlock()
	if len(release) > 0 {
		w.log.Info("ledger partitions handed over", "count", len(release), "partitions", brief(release))
		rctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.o.SessionTimeout)
		w.o.Release(rctx, release)
		cancel()
	}
	w.lose(ps)
}

func (w *Owner) lose(ps []int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range ps {
		delete(w.assigned, n)
		delete(w.fenced, n)
		delete(w.handing, n)
	}
	w.tell()
}

// HandsOver reports whether ledger partition n is about to go to another instance.
func (w *Owner) HandsOver(n int32) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.handing[n]
}

func (w *Owner) left() []int32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []int32
	for n := range w.assigned {
		out = append(out, n)
	}
	return out
}

// manageErrors is a [kgo.HookGroupManageError].
type manageErrors func(error)

func (f manageErrors) OnGroupManageError(err error) { f(err) }

func (w *Owner) manageError(err error) {
	switch {
	case errors.Is(err, kerr.FencedInstanceID):
		w.fencedInstance(err)
	case errors.Is(err, kerr.InvalidSessionTimeout):
		w.fail(fmt.Errorf("group %s: instance.session_timeout %v is outside of what the destination allows "+
			"(group.min.session.timeout.ms, group.max.session.timeout.ms): %w", w.o.group, w.o.SessionTimeout, err))
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		w.log.Error("no right to join the group: grant Read and Describe on it", "group", w.o.group, "err", err)
	default:
		w.mu.Lock()
		w.since = time.Time{}
		w.mu.Unlock()
		w.log.Warn("group membership lost; joining again", "group", w.o.group, "err", err)
	}
}

// maxReplaced is how often a young membership may be replaced in a row.
const maxReplaced = 2

// fencedInstance handles a later join with the same instance.id. That join may be this instance's own: a hanging
// coordinator can process an abandoned join, or that of a killed process, after the current one. A membership younger
// than one session therefore joins again. Of two live instances with the same id, the older one ends.
func (w *Owner) fencedInstance(err error) {
	w.mu.Lock()
	if !w.since.IsZero() && time.Since(w.since) > w.o.SessionTimeout {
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
	turn.Wake(w.rejoin)
}

func (w *Owner) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fatal == nil {
		w.fatal = err
		close(w.fatalCh)
	}
}

// drain polls the client, which returns only errors because fetching is paused.
func (w *Owner) drain(ctx context.Context, cl *kgo.Client) {
	for ctx.Err() == nil {
		fs := cl.PollFetches(ctx)
		if fs.IsClientClosed() {
			return
		}
	}
}

// brief names up to eight partitions.
func brief(ps []int32) string {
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
