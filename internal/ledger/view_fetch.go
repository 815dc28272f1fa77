package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

const (
	// retryPause is how long a view waits after an error before it asks again.
	retryPause = 200 * time.Millisecond
	// fetchPartitionBytes and fetchBytes bound one answer. A larger batch is
	// still returned whole (KIP-74), so nothing gets stuck.
	fetchPartitionBytes = 1 << 20
	fetchBytes          = 8 << 20
)

// follower is the view's progress in one ledger partition. View.mu guards it.
type follower struct {
	leader   int32 // broker that is asked now; -1: none
	position int64 // next offset to read
	epoch    int32 // leader epoch of the batch before it, -1: none
	started  bool  // something was read, or the log start found
	awaited  int64 // offset of the newest record in a state that waits for acknowledgements, -1: none
	endAt    time.Time

	// loading collects entries until the follower first reaches the end, and is nil after that. So the view never shows
	// a half-read partition.
	loading map[string]change
	reload  bool // the topic lost writes, so entries that don't reappear are lost
}

func (f *follower) reset(position int64) {
	f.position = position
	f.epoch = -1
	f.started = false
	f.awaited = -1
	f.endAt = time.Time{}
	f.loading = map[string]change{}
}

// Run follows the ledger until ctx ends, and then returns nil. It fails if the topic turns out not to be a ledger. It
// retries after all other errors, and meanwhile the view merely stops being fresh.
func (v *View) Run(ctx context.Context) error {
	opts := append(slices.Clone(v.opts.Client), ledgerVersions(), kgo.ClientID(clientid.Ledger), kgo.RequestRetries(2))
	cl, err := transit.NewClient(opts...)
	if err != nil {
		return fmt.Errorf("ledger: client for the destination: %w", err)
	}
	defer cl.Close()
	r := &reader{v: v, cl: cl, kick: make(chan struct{}, 1), running: map[int32]bool{}, decomp: kgo.DefaultDecompressor()}
	// Fetchers end by themselves when ctx does; the cancel is for the case
	// that the topic is not usable.
	ctx, cancel := context.WithCancel(ctx)
	defer r.wg.Wait()
	defer cancel()
	r.wg.Go(func() { r.serveSyncs(ctx) })
	if guard := v.opts.Guard; guard != nil {
		r.wg.Go(func() { guard(ctx, v.vouch) })
	}
	for {
		// Look up the leaders even without an error, because a replaced leader may keep answering with a stale end.
		wait := v.opts.Lease / 4
		var leaders [Partitions]int32
		t, err := r.look(ctx)
		if err == nil {
			leaders, err = leadersOf(*t)
		}
		var perm *TopicError
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.As(err, &perm):
			return fmt.Errorf("ledger topic %s: %w", v.Name(), err)
		case v.twice.Load():
			wait = retryPause
		case err != nil:
			v.log.Warn("ledger: can't look up the topic's leaders", "topic", v.Name(), "err", err)
			wait = retryPause
		default:
			if !r.assign(ctx, leaders) {
				wait = retryPause
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.kick:
			if !backoff.Sleep(ctx, retryPause) {
				return nil
			}
		case <-time.After(wait):
		}
	}
}

// reader is one run of a view.
type reader struct {
	v       *View
	cl      *kgo.Client
	decomp  kgo.Decompressor
	kick    chan struct{} // look up the leaders again
	skip    int           // so many more look-ups ask only for the view's own topic
	topicID ID            // as it was first seen; a guarded view keeps its own

	wg      sync.WaitGroup
	running map[int32]bool // brokers with a fetcher; under View.mu
}

func (r *reader) again() { turn.Wake(r.kick) }

// assign gives each partition to its leader's fetcher, and reports whether all partitions have a leader.
func (r *reader) assign(ctx context.Context, leaders [Partitions]int32) (complete bool) {
	r.v.mu.Lock()
	defer r.v.mu.Unlock()
	complete = true
	for p, id := range leaders {
		r.v.parts[p].leader = id
		if id < 0 {
			complete = false
			continue
		}
		if !r.running[id] {
			r.running[id] = true
			r.wg.Go(func() { r.fetchFrom(ctx, id) })
		}
	}
	return complete
}

// movingTries is how often a read may fail before it is logged, while leaders move or are first elected. It amounts to
// about two seconds.
const movingTries = 3 + int(2*time.Second/retryPause)

// firstPause is the first retry pause of a fetcher that has never had an answer. It is short, because a new topic gets
// its leaders within milliseconds.
const firstPause = 20 * time.Millisecond

// triesUnsaid returns the number of consecutive failures at which err is logged. loading says that this is the first
// read, for which busy brokers may still be creating the topic's partitions.
func triesUnsaid(err error, loading bool) int {
	if loading && kerr.IsRetriable(err) {
		return int(30 * time.Second / retryPause)
	}
	for _, moving := range []error{
		kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.UnknownTopicOrPartition, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch,
	} {
		if errors.Is(err, moving) {
			return movingTries
		}
	}
	return 1
}

// fetchFrom reads the partitions that a broker leads, until it leads none.
func (r *reader) fetchFrom(ctx context.Context, broker int32) {
	failed, told := 0, false // failures in a row, and whether they were logged
	quota := throttling{maxBytes: fetchBytes}
	pause := firstPause
	// Fetches don't wait for new records as long as the first read makes progress.
	soon := true
	for {
		req, n := r.request(broker, soon)
		if n == 0 || ctx.Err() != nil {
			r.v.mu.Lock()
			// Check again under the lock, because assign may just have run.
			if again := ctx.Err() == nil && r.leads(broker); again {
				r.v.mu.Unlock()
				continue
			}
			delete(r.running, broker)
			r.v.mu.Unlock()
			return
		}
		req.MaxBytes = quota.maxBytes
		moved, err := r.fetch(ctx, broker, req)
		if wait, ok := errors.AsType[throttledError](err); ok {
			if quota.hit(time.Duration(wait)) > r.v.opts.Lease/2 && !told {
				told = true
				r.v.log.Warn("ledger: a quota holds back its reading, and mirror topics are refused if that outlasts the lease: "+
					"give this client id a quota of its own",
					"broker", broker, "client_id", clientid.Ledger, "throttle", time.Duration(wait), "lease", r.v.opts.Lease)
			}
			// The client would wait too, but within the next fetch's time limit.
			backoff.Sleep(ctx, time.Duration(wait))
			soon = true
			continue
		}
		quota.passed()
		if err != nil && ctx.Err() == nil {
			failed++
			if !told && failed >= triesUnsaid(err, r.loading(broker)) {
				told = true
				r.v.log.Warn("ledger: can't read", "broker", broker, "partitions", n, "err", err)
			}
			r.again()
			backoff.Sleep(ctx, pause)
			pause = backoff.After(pause, firstPause, retryPause)
			soon = true
			continue
		}
		pause = retryPause
		soon = moved && r.loading(broker)
		if told && err == nil {
			r.v.log.Info("ledger: read again", "broker", broker, "partitions", n)
		}
		failed, told = 0, false
	}
}

// loading reports whether a partition that broker leads has not been read to its
// end.
func (r *reader) loading(broker int32) bool {
	r.v.mu.Lock()
	defer r.v.mu.Unlock()
	for i := range r.v.parts {
		if st := &r.v.parts[i]; st.leader == broker && st.loading != nil {
			return true
		}
	}
	return false
}

func (r *reader) leads(broker int32) bool {
	for i := range r.v.parts {
		if r.v.parts[i].leader == broker {
			return true
		}
	}
	return false
}

// request builds a Fetch for all partitions that broker leads. It uses no fetch session, so that every answer names
// each partition's end. With soon, the broker answers at once even if nothing is new.
func (r *reader) request(broker int32, soon bool) (*kmsg.FetchRequest, int) {
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	if !soon {
		req.MaxWaitMillis = int32(r.v.opts.FetchWait.Milliseconds())
	}
	req.MinBytes = 1
	req.IsolationLevel = 1 // read_committed
	req.SessionEpoch = -1
	t := kmsg.NewFetchRequestTopic()
	t.Topic = r.v.name
	r.v.mu.Lock()
	defer r.v.mu.Unlock()
	for i := range r.v.parts {
		st := &r.v.parts[i]
		if st.leader != broker {
			continue
		}
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = int32(i)
		p.FetchOffset = st.position
		p.CurrentLeaderEpoch = -1
		p.LastFetchedEpoch = st.epoch // a lost tail is then answered as diverging
		p.LogStartOffset = -1
		p.PartitionMaxBytes = fetchPartitionBytes
		t.Partitions = append(t.Partitions, p)
	}
	req.Topics = append(req.Topics, t)
	return req, len(t.Partitions)
}

// fetch sends one request and applies the answer. It returns the first error of the request or of a partition. moved
// reports whether a partition advanced or finished loading.
func (r *reader) fetch(ctx context.Context, broker int32, req *kmsg.FetchRequest) (moved bool, _ error) {
	asked := make(map[int32]int64, Partitions)
	for _, p := range req.Topics[0].Partitions {
		asked[p.Partition] = p.FetchOffset
	}
	// The lease counts from before the request, because the answer may be that old.
	sent := time.Now()
	// A broker that hangs is given up well within the lease.
	ctx, cancel := transit.WithTimeoutCause(transit.Observe(ctx, r.v.reading.Moved),
		r.v.opts.FetchWait+max(r.v.opts.Lease/4, time.Second), errHangs)
	defer cancel()
	kresp, err := transit.Broker(r.cl, broker).Request(ctx, req)
	if err != nil {
		return false, err
	}
	if err := r.v.halted(); err != nil {
		return false, err
	}
	resp := kresp.(*kmsg.FetchResponse)
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		return false, err
	}
	if kconn.Throttled(resp) {
		return false, throttledError(kconn.ThrottleOf(resp))
	}
	var first error
	var all []*stretch
	some := false
	for ti := range resp.Topics {
		if resp.Topics[ti].Topic != r.v.name {
			continue
		}
		for pi := range resp.Topics[ti].Partitions {
			rp := &resp.Topics[ti].Partitions[pi]
			off, ok := asked[rp.Partition]
			if !ok {
				continue
			}
			delete(asked, rp.Partition)
			some = some || len(rp.RecordBatches) > 0
			s, err := r.decode(ctx, broker, rp, off)
			if err != nil && first == nil {
				first = fmt.Errorf("ledger partition %d: %w", rp.Partition, err)
			}
			if s != nil {
				all = append(all, s)
			}
		}
	}
	moved = r.v.takeAll(broker, all, sent)
	if len(asked) > 0 && !some && first == nil { // an answer with records may have been full
		return moved, fmt.Errorf("%w: %d of %d partitions are not in it", errNonsense, len(asked), len(req.Topics[0].Partitions))
	}
	return moved, first
}

// stretch is what one fetch has brought of a ledger partition.
type stretch struct {
	partition          int32
	from, next, stable int64
	epoch              int32 // of the last batch, or -1
	changes            []change
	foreign            error // names the last record that Lockstep has not written
}

// decode reads one partition's answer to a fetch at offset off. It returns nil if the fetch must be repeated.
func (r *reader) decode(ctx context.Context, broker int32, rp *kmsg.FetchResponseTopicPartition, off int64) (*stretch, error) {
	err := kerr.ErrorForCode(rp.ErrorCode)
	switch {
	case errors.Is(err, kerr.OffsetOutOfRange):
		return nil, r.outOfRange(ctx, broker, rp.Partition, off)
	case err != nil:
		return nil, err
	case rp.DivergingEpoch.EndOffset >= 0:
		r.lost(rp.Partition, broker, off, 0, fmt.Sprintf("it ends epoch %d at %d", rp.DivergingEpoch.Epoch, rp.DivergingEpoch.EndOffset))
		return nil, nil
	}
	fp, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
		Offset: off, IsolationLevel: kgo.ReadCommitted(), Topic: r.v.name, Partition: rp.Partition,
	}, rp, r.decomp, nil)
	if fp.Err != nil {
		return nil, fmt.Errorf("batch at or after offset %d: %w", off, fp.Err)
	}
	end, epoch := lastBatch(rp.RecordBatches)
	if end > next { // batches with no records left in them
		next = end
	}
	s := &stretch{
		partition: rp.Partition,
		from:      off,
		next:      next,
		stable:    rp.LastStableOffset,
		epoch:     epoch,
		changes:   make([]change, 0, len(fp.Records)),
	}
	for _, rec := range fp.Records {
		c, err := readEntry(rp.Partition, rec.Key, rec.Value, rec.Offset)
		if err != nil && rec.Value == nil {
			continue // stock tools put tombstones into the wrong partition, where they delete nothing
		}
		if err != nil {
			r.v.log.Error("ledger: foreign record", "ledgerPartition", rp.Partition, "offset", rec.Offset, "err", err)
			s.foreign = fmt.Errorf("at %s-%d offset %d: %w", r.v.name, rp.Partition, rec.Offset, err)
			continue
		}
		s.changes = append(s.changes, c)
	}
	return s, nil
}

// takeAll applies a whole answer under one lock. Otherwise each ledger partition would wait for that lock behind all whom the
// one before has woken. moved reports whether a partition advanced or finished loading.
func (v *View) takeAll(broker int32, all []*stretch, sent time.Time) (moved bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range all {
		if st := &v.parts[s.partition]; st.position == s.from && st.leader == broker { // otherwise the answer is stale
			moved = v.take(s, sent) || moved
		}
	}
	v.markFresh()
	if moved { // wake WaitFor
		close(v.moved)
		v.moved = make(chan struct{})
	}
	return moved
}

// take applies a stretch that begins at its partition's position. mu is held.
func (v *View) take(s *stretch, sent time.Time) (moved bool) {
	st := &v.parts[s.partition]
	if s.foreign != nil {
		v.markBroken(fmt.Sprintf("%s-%d", v.name, s.partition), s.foreign)
	}
	if s.next > s.from {
		st.position = s.next
		st.started = true
		if s.epoch >= 0 {
			st.epoch = s.epoch
		}
	}
	atEnd := st.position >= s.stable
	// The first read of a partition collects its entries in st.loading, and shows them only at the end. Reaching that end counts as a
	// move even without new records, because WaitFor waits for it.
	finishesLoading := atEnd && st.loading != nil
	moved = s.next > s.from || finishesLoading
	if st.loading == nil {
		v.apply(s.changes)
	} else {
		for _, c := range s.changes {
			st.loading[c.key.String()] = c
		}
		if atEnd {
			v.loaded(s.partition)
		}
	}
	if atEnd {
		st.endAt = sent
	}
	return moved
}

// loaded publishes the entries that a first or repeated read of a partition has found. mu is held.
func (v *View) loaded(p int32) {
	st := &v.parts[p]
	found := st.loading
	st.loading = nil
	changes := make([]change, 0, len(found))
	for _, c := range found {
		changes = append(changes, c)
	}
	if st.reload {
		v.compare(p, found)
	}
	st.reload = false
	v.apply(changes)
}

// compare marks or drops the entries that a repeated read did not find. A record that reappears with the same state
// epoch counts as unchanged. mu is held.
func (v *View) compare(p int32, found map[string]change) {
	touched := map[*slot]bool{}
	v.index.each(func(sl *slot) {
		if sl.home != p {
			return
		}
		if _, ok := found[CheckpointKey(sl.topic, sl.partition)]; !ok {
			sl.setCheckpoint(nil, nil)
		}
		if _, ok := found[CommandKey(sl.topic, sl.partition)]; !ok {
			sl.setCommand(nil, nil)
		}
		c, ok := found[RecordKey(sl.topic, sl.partition)]
		switch rec, _ := c.val.(*Record); {
		case !ok:
			sl.setLost()
		case rec != nil && rec.StateEpoch == sl.highest:
			sl.highest-- // lets setRecord accept the same record again
		}
		touched[sl] = true
	})
	v.publish(nil, touched)
	for _, key := range v.named() {
		if _, ok := found[key.String()]; !ok && key.LedgerPartition() == p {
			v.dropNamed(key)
		}
	}
}

// outOfRange handles OFFSET_OUT_OF_RANGE for a fetch at off. Either records were deleted before the view's first read,
// or the log has lost records that the view has read.
func (r *reader) outOfRange(ctx context.Context, broker, p int32, off int64) error {
	start, err := logread.OffsetOf(ctx, r.cl.Broker(int(broker)), logread.Start, logread.Target{Topic: r.v.name, Partition: p, Epoch: -1})
	if err != nil {
		return fmt.Errorf("log start: %w", err)
	}
	r.v.mu.Lock()
	st := &r.v.parts[p]
	if !st.started && st.position == off && start > off {
		st.position = start
		st.started = true
		r.v.mu.Unlock()
		return nil
	}
	r.v.mu.Unlock()
	r.lost(p, broker, off, start, fmt.Sprintf("it begins at %d", start))
	return nil
}

// lost restarts the reading of a partition at start.
func (r *reader) lost(p, broker int32, off, start int64, why string) {
	v := r.v
	v.mu.Lock()
	defer v.mu.Unlock()
	st := &v.parts[p]
	if st.position != off || st.leader != broker {
		return
	}
	v.log.Error("ledger: the topic lost records that were read; mirror topics are not served until it has been read again",
		"topic", v.name, "ledgerPartition", p, "offset", off, "why", why)
	st.reset(start)
	st.reload = true
	v.fresh.Store(nil)
}

var errHangs = errors.New("the broker does not answer")
