package pipeline

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// recodePool is a pool of a few goroutines that prepare batches for the destination. They merge small batches, and re-encode the batches
// that a broker won't accept as they are. Jobs of a higher priority run first. [Memory] bounds the waiting jobs, because each job retains a
// fetch buffer.
type recodePool struct {
	mu      sync.Mutex
	jobs    [priority.Levels][]recodeJob
	waiting int // the number of entries in jobs
	wake    jobs.WakeChan
	busy    atomic.Int32 // the number of jobs that wait or run
}

// recodeJob is a job for the [recodePool]: re-encode one fetched batch, or merge several batches into one, before the result is written to
// the destination.
type recodeJob struct {
	p     *Pipeline
	it    *queueItem
	batch protocol.Batch
	merge []protocol.Batch // the batches to merge, if batch is nil
	stamp protocol.Stamp
	bufs  []*kconn.Buffer // hold the batches, and are retained while the job lives

	// smallResponse, if set, counts the unfinished merges of one Fetch response. The job then doesn't wake the writer itself: the writers
	// are woken when the last of those merges has finished.
	smallResponse *smallResponse
}

func newRecodePool() *recodePool { return &recodePool{wake: make(jobs.WakeChan, 1)} }

func (s *recodePool) submit(j recodeJob) {
	for _, buf := range j.bufs {
		buf.Retain()
	}
	s.busy.Add(1)
	s.mu.Lock()
	level := j.p.Priority()
	s.jobs[level] = append(s.jobs[level], j)
	s.waiting++
	s.mu.Unlock()
	s.wake.Wake()
}

func (s *recodePool) next() (recodeJob, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting == 0 {
		return recodeJob{}, false
	}
	level := priority.Levels - 1
	for len(s.jobs[level]) == 0 {
		level--
	}
	line := s.jobs[level]
	j := line[0]
	line[0] = recodeJob{}
	s.jobs[level] = line[1:]
	s.waiting--
	if s.waiting > 0 {
		s.wake.Wake() // another worker may help
	}
	return j, true
}

// work runs jobs until ctx ends, then drops what is left.
func (s *recodePool) work(ctx context.Context) {
	rec := newRecoders()
	for {
		j, ok := s.next()
		switch {
		case ok && ctx.Err() != nil:
			j.release()
			if j.smallResponse != nil {
				// The batches of one Fetch response are written only when all its merges have ended, so this job must count as ended. Waves
				// share their fetchers, and the response may have batches of waves that are still running.
				j.smallResponse.release(j.p.ws)
			}
			s.busy.Add(-1)
		case ok:
			j.run(rec)
			s.busy.Add(-1)
		case ctx.Err() != nil:
			return
		default:
			ctxsync.Wait(ctx, s.wake)
		}
	}
}

func (j recodeJob) release() {
	for _, buf := range j.bufs {
		buf.Release()
	}
}

// recoders are the encoders of one goroutine. They differ in how large a batch may be without compression.
type recoders struct{ single, merging *protocol.Recoder }

func newRecoders() recoders {
	return recoders{single: protocol.NewRecoder(protocol.DefaultMaxOut), merging: protocol.NewRecoder(protocol.MaxMergedPlainBytes)}
}

func (j recodeJob) run(with recoders) {
	defer j.release()
	p := j.p
	rec := with.single
	if j.merge != nil {
		rec = with.merging
	}
	out, buf, err := j.encode(rec)
	p.mu.Lock()
	p.storeRecoded(j.it, out, buf, err)
	src, dst := p.src.Broker, p.dst.Broker
	p.mu.Unlock()
	if err != nil {
		p.ws.wakeFetchers(src)
	}
	if j.smallResponse != nil {
		j.smallResponse.release(p.ws)
	} else {
		p.ws.wakeWriter(p, dst)
	}
}

// encode builds the batch to write. The returned buffer holds the batch, and counts against limits.mirror_memory.
func (j recodeJob) encode(rec *protocol.Recoder) (out protocol.Batch, buf *kconn.Buffer, err error) {
	memory := j.p.memory()
	pool := j.p.ws.Source.Pool
	rec.Alloc = func(n int) []byte {
		buf = memory.getNoWait(pool, n)
		return buf.Empty()
	}
	defer func() {
		if err != nil && buf != nil {
			buf.Release()
		}
	}()
	out, err = chunks.Recode(rec, j.batch, j.merge, j.stamp)
	if err == nil && (buf == nil || !buf.Holds(out)) { // the batch has outgrown the estimate
		if buf != nil {
			buf.Release()
		}
		buf = memory.getNoWait(pool, len(out))
		out = append(buf.Empty(), out...)
	}
	return out, buf, err
}

// storeRecoded stores the result of a recodeJob in the job's queue item. mu is held.
func (p *Pipeline) storeRecoded(it *queueItem, out protocol.Batch, buf *kconn.Buffer, err error) {
	if it.dropped {
		if err == nil {
			buf.Release()
		}
		return
	}
	if err != nil && it.merged > 0 {
		p.handleMergeFailure(it, err)
		return
	}
	if err != nil {
		advice := "read it on the source with kafka-dump-log"
		if errors.Is(err, protocol.ErrTooLarge) {
			advice = "it decompresses to more than Lockstep allows one batch"
		}
		it.err = fault.NewPermanent(fault.SourceData, "the source's batch at offset %d can't be re-encoded: %w; %s", it.base, err, advice)
		return
	}
	p.queued += out.Size() - it.size
	it.free() // the source's bytes are no longer needed
	it.batch = out
	it.buf = buf
	it.size = out.Size()
	it.ready = true
}
