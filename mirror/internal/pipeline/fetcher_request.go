package pipeline

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// requests is what a fetcher's goroutine keeps from one request to the next.
type requests struct {
	session fetchsession.Session
	// aside sends the requests that have no session: those for suspects and for a limited backlog, and those for windows, which must hear of
	// every move of the last stable offset.
	aside     fetchsession.Session
	confirmed time.Time // when the omitted partitions last heard that nothing has changed
	trickles  bool      // the last answer was small, and left no records behind

	list []asked // this and the following only save allocations
	want []fetchsession.Partition
	body []byte
}

// confirmEvery bounds how often idle partitions hear that they are up to date while their neighbours get records.
const confirmEvery = 100 * time.Millisecond

// fetch sends one request and hands the answers out. last is the highest index in list that got records, or -1.
func (f *fetcher) fetch(ctx context.Context, conn *kconn.Conn, list []asked, kind fetchKind, wait time.Duration) (last int, err error) {
	session, v, err := f.encode(conn, list, kind, wait)
	if err != nil {
		conn.Close()
		return -1, err
	}
	buf, err := conn.RoundTripRaw(ctx, int16(kmsg.Fetch), v, net.Buffers{f.body}, wait)
	if err != nil {
		return -1, err
	}
	defer buf.Release()
	resp := kmsg.NewPtrFetchResponse()
	resp.Version = v
	switch err = resp.ReadFrom(buf.Bytes()); { // record bytes alias buf
	case err != nil:
	case session.Lost(resp):
		return -1, nil
	case unknownTopic(resp.ErrorCode): // an error about a topic id fails the whole request
		for i := range list {
			list[i].p.fetchFailed(list[i].token, resp.ErrorCode)
		}
		return -1, nil
	case resp.ErrorCode != 0:
		return -1, fmt.Errorf("fetch: %w", kerr.ErrorForCode(resp.ErrorCode))
	default:
		f.ws.SourceQuota.Note(resp.ThrottleMillis)
		last, err = f.handOut(session, list, resp, buf)
	}
	if err != nil {
		conn.Close()
		return -1, fmt.Errorf("%w: Fetch v%d: %w", kconn.ErrNonsense, v, err)
	}
	return last, nil
}

// encode writes a request into f.body, and returns its session and its version.
func (f *fetcher) encode(conn *kconn.Conn, list []asked, kind fetchKind, wait time.Duration) (*fetchsession.Session, int16, error) {
	session, hi, most := &f.session, protocol.MaxVersion(protocol.KeyFetch), f.partitionBytes(conn, len(list))
	f.want = f.want[:0]
	for i := range list {
		a := &list[i]
		if a.spec.id == [16]byte{} {
			hi = 12
		}
		if a.spec.windowed || kind != fetchAll || f.pace.forBacklog() {
			session = &f.aside
		}
		f.want = append(f.want, fetchsession.Partition{
			Topic: a.p.topic, TopicID: a.spec.id, Partition: a.p.partition,
			Offset: a.spec.offset, LeaderEpoch: a.spec.current, LastEpoch: a.spec.lastEpoch, MaxBytes: most,
		})
		// A new partition's first batch waits for a ledger write, and holds its answer's memory meanwhile. If one
		// answer has a little of every partition, these writes share their transactions.
		if a.spec.first {
			f.want[i].MaxBytes = min(most, f.maxBytes()/int32(max(len(f.partitions()), 1)))
		}
	}
	v, err := conn.Version(int16(kmsg.Fetch), 4, hi)
	if err != nil {
		return nil, 0, err
	}
	req := kmsg.NewFetchRequest()
	req.Version, req.ReplicaID, req.MaxWaitMillis, req.MinBytes = v, -1, int32(wait.Milliseconds()), 1
	req.MaxBytes, req.IsolationLevel = f.pace.permit.MaxBytes, 1
	if list[0].spec.uncommitted {
		req.IsolationLevel = 0
	}
	session.Fill(&req, f.want, time.Now())
	f.body = req.AppendTo(f.body[:0])
	return session, v, nil
}

// handOut gives each partition its part of an answer. It wakes the writers afterwards, so that their next requests
// carry all of it.
func (f *fetcher) handOut(session *fetchsession.Session, list []asked, resp *kmsg.FetchResponse, buf *kconn.Buffer) (last int, err error) {
	var due wakeUps
	defer due.send(f.ws)
	last, now := -1, time.Now()
	f.trickles = len(buf.Bytes()) < trickleBytes
	err = session.Read(resp, func(i int, rp *fetchsession.Answer) {
		if len(rp.RecordBatches) > 0 {
			last = max(last, i)
		}
		a := &list[i]
		f.pace.bytes[a.spec.rank] += len(rp.RecordBatches)
		if a.told = true; a.spec.uncommitted {
			a.end = endOf(rp, a.spec.offset)
		}
		f.trickles = f.trickles && endOf(rp, a.spec.offset).atHigh
		a.p.fetched(a, rp, buf, now, &due)
	})
	if err != nil || kconn.Throttled(resp) || last >= 0 && now.Sub(f.confirmed) < confirmEvery {
		return last, err
	}
	f.confirmed = now
	var same fetchsession.Answer
	for i := range list {
		a := &list[i]
		var ok bool
		if same, ok = session.Unchanged(i); ok {
			a.p.fetched(a, &same, buf, now, &due)
		} else if !a.told && last < 0 { // an answer with records may just have been full
			a.p.leftOut(a.token)
			due.source = true
		}
	}
	return last, nil
}
