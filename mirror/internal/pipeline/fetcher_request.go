package pipeline

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
)

// requestState is the state that a fetcher keeps from one Fetch request to the next: its fetch session, the session's idle partitions, the
// last response's size, and reusable buffers.
type requestState struct {
	session fetchsession.Session
	// sessionless builds the Fetch requests that use no fetch session. Those are the requests for:
	//   - partitions with transactions, which need the current last stable offset in every response;
	//   - partitions that lag under a rate limit;
	//   - partitions that are suspected of breaking the connection.
	sessionless   fetchsession.Session
	confirmedAt   time.Time // when the partitions that a response omitted were last confirmed as unchanged
	lastWasSmall  bool      // the last response was small, and left no records on the source
	responseBytes int       // the size of the last response

	// idlePartitions are the caught-up partitions that get no records. They stay in the fetch session, and the fetcher skips them until a
	// response contains them.
	idlePartitions map[partkey.Key]idlePartition
	mayAddIdle     bool // partitions may become idle after the next response

	list []fetchPart // this field and the following ones only save allocations
	want []fetchsession.Partition
	body []byte
}

// confirmEvery limits the work for unchanged partitions, which a response in a fetch session omits. The fetcher still updates their
// statistics, and checks whether it can skip them from now on. While responses contain records, it does so at most once in this interval.
const confirmEvery = 100 * time.Millisecond

// fetch sends one Fetch request for the partitions in list, and passes the response to their pipelines. The response may also contain
// partitions that were only in the fetch session. fetch appends those to list, and returns the result. last is the index of the last
// partition in the result that got records, or -1.
func (f *fetcher) fetch(
	ctx context.Context,
	conn *kconn.Conn,
	list []fetchPart,
	kind fetchKind,
	wait time.Duration,
) (_ []fetchPart, last int, err error) {
	sent := time.Now()
	session, v, err := f.encode(conn, list, kind, wait)
	if err != nil {
		conn.Close()
		return list, -1, err
	}
	buf, err := conn.RoundTripRaw(ctx, int16(kmsg.Fetch), v, net.Buffers{f.body}, wait)
	if err != nil {
		return list, -1, err
	}
	defer buf.Release()
	resp := kmsg.NewPtrFetchResponse()
	resp.Version = v
	err = resp.ReadFrom(buf.Bytes()) // the decoded records point into buf
	switch {
	case err != nil:
	case session.Lost(resp):
		return list, -1, nil
	case unknownTopic(resp.ErrorCode): // an error about a topic id fails the whole request
		f.activateAll()
		for i := range list {
			list[i].p.fetchFailed(list[i].token, resp.ErrorCode)
		}
		return list, -1, nil
	case resp.ErrorCode != 0:
		return list, -1, fmt.Errorf("fetch: %w", kerr.ErrorForCode(resp.ErrorCode))
	default:
		f.ws.SourceQuota.ObserveThrottle(resp.ThrottleMillis)
		list, last, err = f.dispatchResponse(session, list, sent, resp, buf)
	}
	if err != nil {
		conn.Close()
		return list, -1, fmt.Errorf("%w: Fetch v%d: %w", kconn.ErrBadResponse, v, err)
	}
	return list, last, nil
}

// encode writes a request into f.body, and returns its session and its version.
func (f *fetcher) encode(conn *kconn.Conn, list []fetchPart, kind fetchKind, wait time.Duration) (*fetchsession.Session, int16, error) {
	session, n := &f.session, len(list)
	if !f.pace.forBacklog() {
		n += session.NumIdle()
	}
	most := f.partitionBytes(conn, n)
	f.want = f.want[:0]
	for i := range list {
		a := &list[i]
		if a.spec.buffered || kind != fetchAll || f.pace.forBacklog() {
			session = &f.sessionless
		}
		f.want = append(f.want, a.p.fetchPartition(a.spec, most))
		// A new partition's first batch can't be written until the ledger has its leader epoch, and the whole response stays in memory
		// meanwhile. So each new partition gets only a small share of the response. One response then covers all new partitions, and their
		// ledger writes can be made together.
		if a.spec.first {
			f.want[i].MaxBytes = min(most, f.maxBytes()/int32(max(len(f.partitions()), 1)))
		}
	}
	v, err := conn.Version(int16(kmsg.Fetch), 4, session.MaxVersion(f.want))
	if err != nil {
		return nil, 0, err
	}
	req := kmsg.NewFetchRequest()
	req.Version = v
	req.ReplicaID = -1
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.MinBytes = 1
	req.MaxBytes = f.pace.permit.MaxBytes
	req.IsolationLevel = 1
	if len(list) > 0 && list[0].spec.uncommitted {
		req.IsolationLevel = 0
	}
	session.BuildRequest(&req, f.want, time.Now())
	f.body = req.AppendTo(f.body[:0])
	return session, v, nil
}

func (p *Pipeline) fetchPartition(spec fetchSpec, most int32) fetchsession.Partition {
	return fetchsession.Partition{
		Topic: p.topic, TopicID: spec.id, Partition: p.partition,
		Offset: spec.offset, LeaderEpoch: spec.current, LastEpoch: spec.lastEpoch, MaxBytes: most,
	}
}

// dispatchResponse gives each pipeline its part of a Fetch response. It wakes the writers only afterwards, so that their next requests
// carry all of the response's batches.
func (f *fetcher) dispatchResponse(
	session *fetchsession.Session,
	list []fetchPart,
	sent time.Time,
	resp *kmsg.FetchResponse,
	buf *kconn.Buffer,
) (_ []fetchPart, last int, err error) {
	var due wakeUps
	defer due.send(f.ws)
	last = -1
	now := time.Now()
	f.responseBytes = len(buf.Bytes())
	f.lastWasSmall = f.responseBytes < smallResponseBytes
	if f.lastWasSmall && f.level == priority.Ordinary && !f.transactional.Load() {
		due.smallResponse = newSmallResponse(f.sizeLimit == 0)
		defer due.smallResponse.release(f.ws)
	}
	err = session.Read(resp, func(i int, rp *fetchsession.PartitionResponse) {
		list = f.appendReactivated(session, list, sent)
		a := &list[i]
		a.gotRecords = len(rp.RecordBatches) > 0
		if a.gotRecords {
			last = max(last, i)
		}
		f.pace.bytes[a.spec.class] += len(rp.RecordBatches)
		a.inResponse = true
		a.withheld = withholdsRecords(rp, a.spec.offset)
		if a.spec.uncommitted {
			a.end = endOf(rp, a.spec.offset)
		}
		f.lastWasSmall = f.lastWasSmall && endOf(rp, a.spec.offset).atHigh
		f.trackLargestBacklog(a, rp)
		a.p.handleFetchResponse(a, rp, buf, now, &due)
	})
	list = f.appendReactivated(session, list, sent)
	if err != nil || kconn.Throttled(resp) {
		return list, last, err
	}
	if session == &f.session {
		// A partition that the response omits has not changed, so its copy is still up to date. f.confirmation stores that time once for
		// all caught-up partitions that the fetcher skips. It is updated only now, because the partitions that did change had to stop using
		// it first.
		f.confirmation.renew(sent, now)
	}
	if last >= 0 && now.Sub(f.confirmedAt) < confirmEvery {
		return list, last, nil
	}
	f.confirmedAt = now
	var same fetchsession.PartitionResponse
	for i := range list {
		a := &list[i]
		var ok bool
		same, ok = session.Unchanged(i)
		if ok {
			a.p.handleFetchResponse(a, &same, buf, now, &due)
		} else if !a.inResponse && last < 0 { // A response with records may have omitted the partition only for lack of room.
			a.p.handleOmitted(a.token)
			due.source = true
		}
		// If the partition is at the source's end and has no work, mark it as idle: the fetcher then skips it until a response contains it.
		// That works only in a fetch session, where the broker keeps reading partitions that a request doesn't list. mayAddIdle rules out
		// partitions with transactions, and times when a partition is suspected of breaking the connection.
		canKeep := session == &f.session && f.mayAddIdle
		if canKeep && session.AtEnd(i) && a.p.tryBecomeIdle(f, a, now) {
			session.MarkIdle(i)
			f.idlePartitions[partkey.Of(a.p.topic, a.p.partition)] = idlePartition{a.p, a.token, now}
		}
	}
	return list, last, nil
}

// appendReactivated is called while a Fetch response is being read. The response may contain partitions that the fetcher was skipping as
// idle, and that are therefore not in list. appendReactivated ends their idle state, and appends them to list.
func (f *fetcher) appendReactivated(session *fetchsession.Session, list []fetchPart, sent time.Time) []fetchPart {
	for i := len(list); i < session.Len(); i++ {
		q := session.Requested(i)
		k := partkey.Of(q.Topic, q.Partition)
		s := f.idlePartitions[k]
		delete(f.idlePartitions, k)
		s.p.Activate()
		list = append(list, fetchPart{
			p:     s.p,
			index: i,
			token: s.token,
			spec:  fetchSpec{offset: q.Offset, current: q.LeaderEpoch, lastEpoch: q.LastEpoch, id: q.TopicID, requestedAt: sent},
		})
	}
	return list
}
