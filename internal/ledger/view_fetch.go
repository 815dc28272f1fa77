package ledger

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

const (
	// retryPause is how long the ledger's reader waits after an error before it sends the next request.
	retryPause = 200 * time.Millisecond
	// fetchPartitionBytes and fetchBytes limit the size of one Fetch response. A larger batch is still returned whole (KIP-74), so reading
	// never gets stuck.
	fetchPartitionBytes = 1 << 20
	fetchBytes          = 8 << 20
)

// fetchState is this instance's progress in reading one partition of the ledger topic: the leader to fetch from, the next offset, and when
// the end was last reached. View.mu guards it.
type fetchState struct {
	leader            int32 // the broker to fetch from, or -1
	position          int64 // the next offset to read
	epoch             int32 // the leader epoch of the batch before position, or -1
	started           bool  // whether anything was read, or the log start offset was found
	ackRequiredOffset int64 // the offset of the newest entry that every instance must acknowledge, or -1
	endAt             time.Time

	// loading collects the entries until the ledger partition has first been read to its end, and is nil after that. The entries are
	// published only then, so that readers never see a half-read ledger partition.
	loading map[string]decodedEntry
	// reload is set if the ledger partition is being read again because it has lost writes. Entries that don't reappear are lost.
	reload bool
}

func (f *fetchState) reset(position int64) {
	f.position = position
	f.epoch = -1
	f.started = false
	f.ackRequiredOffset = -1
	f.endAt = time.Time{}
	f.loading = map[string]decodedEntry{}
}

// Run keeps reading the ledger until ctx ends, and then returns nil. It fails if the topic turns out not to be a valid ledger. After any
// other error it retries, and meanwhile [View.Fresh] may become false.
func (v *View) Run(ctx context.Context) error {
	opts := append(slices.Clone(v.opts.Client), ledgerVersions(), kgo.ClientID(clientid.Ledger), kgo.RequestRetries(2))
	cl, err := transit.NewClient(opts...)
	if err != nil {
		return fmt.Errorf("ledger: client for the destination: %w", err)
	}
	defer cl.Close()
	r := &reader{v: v, cl: cl, refresh: make(chan struct{}, 1), running: map[int32]bool{}, decomp: kgo.DefaultDecompressor()}
	// The fetching goroutines end by themselves when the caller's ctx ends. cancel also ends them if Run returns because the topic is
	// unusable.
	ctx, cancel := context.WithCancel(ctx)
	defer r.wg.Wait()
	defer cancel()
	r.wg.Go(func() { r.serveSyncs(ctx) })
	if guard := v.opts.Guard; guard != nil {
		r.wg.Go(func() { guard(ctx, v.markTrusted) })
	}
	for {
		// A failed fetch triggers a look-up of the leaders. Look them up regularly too, because a replaced leader may keep responding
		// without an error, but with a stale end offset.
		wait := v.opts.Lease / 4
		var leaders [Partitions]int32
		t, err := r.lookUpTopic(ctx)
		if err == nil {
			leaders, err = leadersOf(*t)
		}
		var perm *TopicError
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.As(err, &perm):
			return fmt.Errorf("ledger topic %s: %w", v.Name(), err)
		case v.twoLedgers.Load():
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
		case <-r.refresh:
			if !backoff.Sleep(ctx, retryPause) {
				return nil
			}
		case <-time.After(wait):
		}
	}
}

// reader is the consumer that fetches the ledger topic into an instance's in-memory copy, with one goroutine for each leading broker. It
// exists for the duration of one [View.Run].
type reader struct {
	v       *View
	cl      *kgo.Client
	decomp  kgo.Decompressor
	refresh chan struct{} // signals that the leaders must be looked up again
	// how many more Metadata requests list only the topic being read, to avoid repeating an authorisation failure for the ledger's other
	// possible name
	shortLookupsLeft int
	// topicID is the ledger topic's id as it was first seen. A View from which clients are served ([ViewOptions.Guard]) uses View.topicID
	// instead.
	topicID ID

	wg      sync.WaitGroup
	running map[int32]bool // the brokers that have a fetching goroutine; guarded by View.mu
}

func (r *reader) refreshLeaders() { ctxsync.Wake(r.refresh) }

// assign gives each ledger partition to the goroutine that fetches from its leader. It reports whether all partitions have a leader.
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

// leaderChangeTries is how many fetches in a row may fail before the failure is logged, while leaders move or are first elected. It amounts
// to about two seconds.
const leaderChangeTries = 3 + int(2*time.Second/retryPause)

// firstPause is the first retry pause for a broker that has never responded successfully. It is short, because a new topic gets its leaders
// within milliseconds.
const firstPause = 20 * time.Millisecond

// failuresBeforeLog returns the number of consecutive failures at which err is logged. loading is true during the first read of the ledger,
// when busy brokers may still be creating the topic's partitions.
func failuresBeforeLog(err error, loading bool) int {
	if loading && kerr.IsRetriable(err) {
		return int(30 * time.Second / retryPause)
	}
	for _, moving := range []error{
		kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.UnknownTopicOrPartition, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch,
	} {
		if errors.Is(err, moving) {
			return leaderChangeTries
		}
	}
	return 1
}

// fetchFrom keeps fetching the ledger partitions that a broker leads, until the broker leads none.
func (r *reader) fetchFrom(ctx context.Context, broker int32) {
	failed, logged := 0, false // failures in a row, and whether they were logged
	quota := fetchSizer{maxBytes: fetchBytes}
	pause := firstPause
	// While the ledger is being loaded and each fetch makes progress, fetches ask the broker to respond at once rather than wait for new
	// records.
	noWait := true
	for {
		req, n := r.buildFetch(broker, noWait)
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
			if quota.onThrottled(time.Duration(wait)) > r.v.opts.Lease/2 && !logged {
				logged = true
				r.v.log.Warn("ledger: a quota holds back its reading, and mirror topics are refused if that outlasts the lease: "+
					"give this client id a quota of its own",
					"broker", broker, "client_id", clientid.Ledger, "throttle", time.Duration(wait), "lease", r.v.opts.Lease)
			}
			// The Kafka client would wait out the throttle time too, but that wait would count against the next fetch's timeout.
			backoff.Sleep(ctx, time.Duration(wait))
			noWait = true
			continue
		}
		quota.onUnthrottled()
		if err != nil && ctx.Err() == nil {
			failed++
			if !logged && failed >= failuresBeforeLog(err, r.loading(broker)) {
				logged = true
				r.v.log.Warn("ledger: can't read", "broker", broker, "partitions", n, "err", err)
			}
			r.refreshLeaders()
			backoff.Sleep(ctx, pause)
			pause = backoff.After(pause, firstPause, retryPause)
			noWait = true
			continue
		}
		pause = retryPause
		noWait = moved && r.loading(broker)
		if logged && err == nil {
			r.v.log.Info("ledger: read again", "broker", broker, "partitions", n)
		}
		failed, logged = 0, false
	}
}

// loading reports whether the broker leads a ledger partition that has not yet been read to its end.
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

// buildFetch builds a Fetch request for all ledger partitions that the broker leads. It uses no fetch session, so that every response
// contains each partition's end offset. With noWait, the broker responds at once even if nothing is new.
func (r *reader) buildFetch(broker int32, noWait bool) (*kmsg.FetchRequest, int) {
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	if !noWait {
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
		// Given this epoch, the broker reports a divergence if its log has lost records that were already read.
		p.LastFetchedEpoch = st.epoch
		p.LogStartOffset = -1
		p.PartitionMaxBytes = fetchPartitionBytes
		t.Partitions = append(t.Partitions, p)
	}
	req.Topics = append(req.Topics, t)
	return req, len(t.Partitions)
}

// fetch sends one Fetch request and applies the response. It returns the first error of the request or of a partition. moved reports
// whether any ledger partition was read further or finished its first read.
func (r *reader) fetch(ctx context.Context, broker int32, req *kmsg.FetchRequest) (moved bool, _ error) {
	requested := make(map[int32]int64, Partitions)
	for _, p := range req.Topics[0].Partitions {
		requested[p.Partition] = p.FetchOffset
	}
	// The broker may build its response as soon as the request is sent. So the response shows only that this instance's copy of the ledger
	// was up to date at the time of sending.
	sent := time.Now()
	// If the broker hangs, the request times out well before the copy of the ledger counts as outdated (Lease).
	ctx, cancel := transit.WithTimeoutCause(transit.Observe(ctx, r.v.reading.Moved),
		r.v.opts.FetchWait+max(r.v.opts.Lease/4, time.Second), errHangs)
	defer cancel()
	kresp, err := transit.Broker(r.cl, broker).Request(ctx, req)
	if err != nil {
		return false, err
	}
	if err := r.v.checkUsable(); err != nil {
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
	var all []*fetchedRange
	hasRecords := false
	for ti := range resp.Topics {
		if resp.Topics[ti].Topic != r.v.name {
			continue
		}
		for pi := range resp.Topics[ti].Partitions {
			rp := &resp.Topics[ti].Partitions[pi]
			off, ok := requested[rp.Partition]
			if !ok {
				continue
			}
			delete(requested, rp.Partition)
			hasRecords = hasRecords || len(rp.RecordBatches) > 0
			s, err := r.decode(ctx, broker, rp, off)
			if err != nil && first == nil {
				first = fmt.Errorf("ledger partition %d: %w", rp.Partition, err)
			}
			if s != nil {
				all = append(all, s)
			}
		}
	}
	moved = r.v.applyFetch(broker, all, sent)
	if len(requested) > 0 && !hasRecords && first == nil {
		// A response with records may omit partitions because it was full. An empty response must list them all.
		return moved, fmt.Errorf("%w: %d of %d partitions are not in it", errBadResponse, len(requested), len(req.Topics[0].Partitions))
	}
	return moved, first
}

// fetchedRange holds the decoded entries and the offsets that one Fetch response contained for one ledger partition, until they are applied
// to the in-memory copy of the ledger.
type fetchedRange struct {
	partition          int32
	from, next, stable int64
	epoch              int32 // the leader epoch of the last batch, or -1
	changes            []decodedEntry
	// foreign is set if the response contained a record whose key Lockstep would never write to this partition. It is the error for the
	// last such record.
	foreign error
}

// decode decodes one partition of the response to a Fetch at offset off. It returns nil if the fetch must be repeated.
func (r *reader) decode(ctx context.Context, broker int32, rp *kmsg.FetchResponseTopicPartition, off int64) (*fetchedRange, error) {
	err := kerr.ErrorForCode(rp.ErrorCode)
	switch {
	case errors.Is(err, kerr.OffsetOutOfRange):
		return nil, r.handleOutOfRange(ctx, broker, rp.Partition, off)
	case err != nil:
		return nil, err
	case rp.DivergingEpoch.EndOffset >= 0:
		r.restartAfterLoss(rp.Partition, broker, off, 0,
			fmt.Sprintf("it ends epoch %d at %d", rp.DivergingEpoch.Epoch, rp.DivergingEpoch.EndOffset))
		return nil, nil
	}
	fp, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
		Offset: off, IsolationLevel: kgo.ReadCommitted(), Topic: r.v.name, Partition: rp.Partition,
	}, rp, r.decomp, nil)
	if fp.Err != nil {
		return nil, fmt.Errorf("batch at or after offset %d: %w", off, fp.Err)
	}
	end, epoch := lastBatch(rp.RecordBatches)
	if end > next { // Skip batches that have no records left in them.
		next = end
	}
	s := &fetchedRange{
		partition: rp.Partition,
		from:      off,
		next:      next,
		stable:    rp.LastStableOffset,
		epoch:     epoch,
		changes:   make([]decodedEntry, 0, len(fp.Records)),
	}
	for _, rec := range fp.Records {
		c, err := readEntry(rp.Partition, rec.Key, rec.Value, rec.Offset)
		if err != nil && rec.Value == nil {
			continue // Kafka's own tools put tombstones into the wrong partition, where they delete nothing.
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

// applyFetch applies all partitions of a Fetch response without releasing v.mu in between. Applying a partition wakes goroutines that need
// the lock too, and the next partition would otherwise wait behind all of them. moved reports whether any ledger partition was read further
// or finished its first read.
func (v *View) applyFetch(broker int32, all []*fetchedRange, sent time.Time) (moved bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range all {
		if st := &v.parts[s.partition]; st.position == s.from && st.leader == broker {
			// If the position or the leader has changed since the request, the response is stale.
			moved = v.applyRange(s, sent) || moved
		}
	}
	v.updateFreshness()
	if moved { // wake WaitFor
		close(v.advanced)
		v.advanced = make(chan struct{})
	}
	return moved
}

// applyRange applies fetched entries that begin at their ledger partition's current position. The caller holds v.mu.
func (v *View) applyRange(s *fetchedRange, sent time.Time) (moved bool) {
	st := &v.parts[s.partition]
	if s.foreign != nil {
		v.markUnreadable(fmt.Sprintf("%s-%d", v.name, s.partition), s.foreign)
	}
	if s.next > s.from {
		st.position = s.next
		st.started = true
		if s.epoch >= 0 {
			st.epoch = s.epoch
		}
	}
	atEnd := st.position >= s.stable
	// The first read of a ledger partition collects its entries in st.loading, and publishes them only at the partition's end. Reaching
	// that end counts as progress even without new records, because WaitFor waits for it.
	finishesLoading := atEnd && st.loading != nil
	moved = s.next > s.from || finishesLoading
	if st.loading == nil {
		v.apply(s.changes)
	} else {
		for _, c := range s.changes {
			st.loading[c.key.String()] = c
		}
		if atEnd {
			v.finishLoading(s.partition)
		}
	}
	if atEnd {
		st.endAt = sent
	}
	return moved
}

// finishLoading publishes the entries that were collected while a ledger partition was read from its start. The caller holds v.mu.
func (v *View) finishLoading(p int32) {
	st := &v.parts[p]
	found := st.loading
	st.loading = nil
	changes := make([]decodedEntry, 0, len(found))
	for _, c := range found {
		changes = append(changes, c)
	}
	if st.reload {
		v.reconcileReload(p, found)
	}
	st.reload = false
	v.apply(changes)
}

// reconcileReload updates the in-memory copy after ledger partition p has lost records and was read again from its start. found holds the
// entries that the partition still has. A [PartitionState] that is now missing is replaced with [ErrLost], and other missing entries are
// dropped. A PartitionState that still has its previous version number (StateEpoch) is treated as unchanged. The caller holds v.mu.
func (v *View) reconcileReload(p int32, found map[string]decodedEntry) {
	touched := map[*partitionSlot]bool{}
	v.index.each(func(sl *partitionSlot) {
		if sl.ledgerPartition != p {
			return
		}
		if _, ok := found[CheckpointKey(sl.topic, sl.partition)]; !ok {
			sl.setCheckpoint(nil, nil)
		}
		if _, ok := found[CommandKey(sl.topic, sl.partition)]; !ok {
			sl.setCommand(nil, nil)
		}
		c, ok := found[PartitionKey(sl.topic, sl.partition)]
		switch state, _ := c.val.(*PartitionState); {
		case !ok:
			sl.setLost()
		case state != nil && state.StateEpoch == sl.highestStateEpoch:
			sl.highestStateEpoch-- // lets setState accept the same state again
		}
		touched[sl] = true
	})
	v.publish(nil, touched)
	for _, key := range v.globalKeys() {
		if _, ok := found[key.String()]; !ok && key.LedgerPartition() == p {
			v.dropGlobal(key)
		}
	}
	// An unreadable entry that the ledger no longer has must not keep writers from storing a new one.
	maps.DeleteFunc(v.unreadable, func(name string, _ error) bool {
		key, err := ParseKey([]byte(name))
		if err != nil {
			return false
		}
		_, kept := found[name]
		return !kept && key.LedgerPartition() == p
	})
}

// handleOutOfRange handles OFFSET_OUT_OF_RANGE for a fetch at off. Either records were deleted before this instance began to read, or the
// log has lost records that this instance has already read.
func (r *reader) handleOutOfRange(ctx context.Context, broker, p int32, off int64) error {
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
	r.restartAfterLoss(p, broker, off, start, fmt.Sprintf("it begins at %d", start))
	return nil
}

// restartAfterLoss makes this instance read a ledger partition again from the offset start, because the partition has lost records that
// were already read.
func (r *reader) restartAfterLoss(p, broker int32, off, start int64, why string) {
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
	v.freshAt.Store(nil)
}

var errHangs = errors.New("the broker does not answer")
