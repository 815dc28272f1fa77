package pipeline

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ranges"
)

// minRangeFetchVersion is the first version of Fetch that contains the current leader epoch. The epoch ensures that all ranges come from
// one leader.
const minRangeFetchVersion = 9

var (
	errThrottled = errors.New("the source throttles Lockstep")
	errNoRoom    = errors.New("the answer is larger than expected, and limits.mirror_memory is used up")
)

// rangeRequest is a Fetch request for one of a partition's offset ranges that are fetched in parallel, together with the result. Only the
// goroutine that sends the request may use it, until that goroutine hands it back to the rangeReader.
type rangeRequest struct {
	*ranges.Range
	spec     fetchSpec
	began    time.Time
	conn     *kconn.Conn // nil if no connection could be opened
	warm     bool        // conn was used before, and is past TCP's slow start
	reserved int64       // the bytes that are reserved in Memory, in addition to buf
	charged  int         // the bytes that were counted against the rate limit in advance

	buf           *kconn.Buffer
	response      *fetchsession.PartitionResponse // its records lie in buf
	responseBytes int
	took          time.Duration
	err           error
}

// fetch sends the request q and reads the response. It runs concurrently with the rangeReader's goroutine, and changes only q.
func (r *rangeReader) fetch(ctx context.Context, q *rangeRequest) (err error) {
	q.warm = q.conn != nil
	if !q.warm {
		q.conn, err = r.f.connect(ctx)
		if err != nil {
			return err
		}
	}
	if err := q.conn.WaitThrottle(ctx); err != nil {
		return err
	}
	// This response must not wait for free memory. The responses for later offsets may hold that memory, and can't free it before this
	// response has been passed on.
	q.conn.Alloc = func(_ context.Context, n int) (*kconn.Buffer, error) {
		room := max(int64(kconn.Room(n)), q.reserved)
		if room > q.reserved && !r.memory().reserve(room-q.reserved, true) {
			return nil, errNoRoom
		}
		defer r.memory().add(-room)
		q.reserved = 0
		return r.memory().getNoWait(r.f.ws.Source.Pool, n), nil
	}
	defer func() { q.conn.Alloc = nil }()

	session := fetchsession.Session{Disabled: true}
	req := kmsg.NewFetchRequest()
	want := []fetchsession.Partition{r.p.fetchPartition(q.spec, q.MaxBytes)}
	req.Version, err = q.conn.Version(int16(kmsg.Fetch), minRangeFetchVersion, session.MaxVersion(want))
	if err != nil {
		return err
	}
	req.ReplicaID = -1
	req.MaxBytes = min(q.MaxBytes, r.f.ws.maxFetchBytes())
	req.IsolationLevel = 1
	req.MinBytes = 1
	req.MaxWaitMillis = int32(r.f.ws.Tuning.FetchWaitMax.Milliseconds())
	sent := time.Now()
	session.BuildRequest(&req, want, sent)
	q.buf, err = q.conn.RoundTripRaw(ctx, req.Key(), req.Version, net.Buffers{req.AppendTo(nil)}, r.f.ws.Tuning.FetchWaitMax)
	if err != nil {
		return err
	}
	q.responseBytes = len(q.buf.Bytes())
	q.took = time.Since(sent)
	resp := &kmsg.FetchResponse{Version: req.Version}
	if err := errors.Join(resp.ReadFrom(q.buf.Bytes()), kerr.ErrorForCode(resp.ErrorCode)); err != nil {
		q.conn.Close()
		return err
	}
	r.f.ws.SourceQuota.ObserveThrottle(resp.ThrottleMillis)
	if kconn.Throttled(resp) {
		return errThrottled
	}
	return session.Read(resp, func(_ int, a *fetchsession.PartitionResponse) { q.response = a })
}
