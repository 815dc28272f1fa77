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

// fencesFrom is the first version of Fetch that names the leader epoch, so that all ranges come from one leader.
const fencesFrom = 9

var (
	errThrottled = errors.New("the source throttles Lockstep")
	errNoRoom    = errors.New("the answer is larger than expected, and limits.mirror_memory is used up")
)

// rangeRequest belongs to the goroutine that sends it, until that hands it back to the reader.
type rangeRequest struct {
	*ranges.Range
	spec     fetchSpec
	conn     *kconn.Conn // nil if none could be opened
	warm     bool        // it was used before, and is past TCP's slow start
	reserved int64       // the memory that counts as used, besides buf
	charged  int         // the bytes that the limit has counted in advance

	buf     *kconn.Buffer
	answer  *fetchsession.Answer // its records lie in buf
	brought int
	took    time.Duration
	err     error
}

// fetch runs beside the reader's goroutine, and changes only q.
func (r *reader) fetch(ctx context.Context, q *rangeRequest) (err error) {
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
	// A range never waits for memory, because the ranges behind it would keep theirs meanwhile.
	q.conn.Alloc = func(_ context.Context, n int) (*kconn.Buffer, error) {
		room := max(int64(kconn.Room(n)), q.reserved)
		if room > q.reserved && !r.memory().reserve(room-q.reserved, true) {
			return nil, errNoRoom
		}
		defer r.memory().add(-room)
		q.reserved = 0
		return r.memory().take(r.f.ws.Source.Pool, n), nil
	}
	defer func() { q.conn.Alloc = nil }()

	session := fetchsession.Session{Off: true}
	req := kmsg.NewFetchRequest()
	want := []fetchsession.Partition{r.p.wanted(q.spec, q.MaxBytes)}
	req.Version, err = q.conn.Version(int16(kmsg.Fetch), fencesFrom, session.Newest(want))
	if err != nil {
		return err
	}
	req.ReplicaID = -1
	req.MaxBytes = min(q.MaxBytes, r.f.ws.mostBytes())
	req.IsolationLevel = 1
	req.MinBytes = 1
	req.MaxWaitMillis = int32(r.f.ws.Tuning.FetchWaitMax.Milliseconds())
	sent := time.Now()
	session.Fill(&req, want, sent)
	q.buf, err = q.conn.RoundTripRaw(ctx, req.Key(), req.Version, net.Buffers{req.AppendTo(nil)}, r.f.ws.Tuning.FetchWaitMax)
	if err != nil {
		return err
	}
	q.brought = len(q.buf.Bytes())
	q.took = time.Since(sent)
	resp := &kmsg.FetchResponse{Version: req.Version}
	if err := errors.Join(resp.ReadFrom(q.buf.Bytes()), kerr.ErrorForCode(resp.ErrorCode)); err != nil {
		q.conn.Close()
		return err
	}
	r.f.ws.SourceQuota.Note(resp.ThrottleMillis)
	if kconn.Throttled(resp) {
		return errThrottled
	}
	return session.Read(resp, func(_ int, a *fetchsession.Answer) { q.answer = a })
}
