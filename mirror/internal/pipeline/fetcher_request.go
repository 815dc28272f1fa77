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

// requests is what a fetcher's goroutine keeps from one request to the next.
type requests struct {
	session fetchsession.Session
	// aside sends the requests that have no session: those for suspects and for a limited backlog, and those for windows, which must hear
	// of every move of the last stable offset.
	aside     fetchsession.Session
	confirmed time.Time // when the omitted partitions last heard that nothing has changed
	trickles  bool      // the last answer was small, and left no records behind
	brought   int       // its size

	sleepers map[partkey.Key]sleeper // those that the session keeps
	mayKeep  bool                    // the next answer may add to them

	list []asked // this and the following only save allocations
	want []fetchsession.Partition
	body []byte
}

// confirmEvery bounds how often partitions without news hear so while their neighbours get records. They then fall quiet.
const confirmEvery = 100 * time.Millisecond

// fetch sends one request and hands the answers out. It returns list, with the quiet partitions of which the answer had
// news. last is the highest index there that got records, or -1.
func (f *fetcher) fetch(
	ctx context.Context,
	conn *kconn.Conn,
	list []asked,
	kind fetchKind,
	wait time.Duration,
) (_ []asked, last int, err error) {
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
	err = resp.ReadFrom(buf.Bytes()) // record bytes alias buf
	switch {
	case err != nil:
	case session.Lost(resp):
		return list, -1, nil
	case unknownTopic(resp.ErrorCode): // an error about a topic id fails the whole request
		f.rouseAll()
		for i := range list {
			list[i].p.fetchFailed(list[i].token, resp.ErrorCode)
		}
		return list, -1, nil
	case resp.ErrorCode != 0:
		return list, -1, fmt.Errorf("fetch: %w", kerr.ErrorForCode(resp.ErrorCode))
	default:
		f.ws.SourceQuota.Note(resp.ThrottleMillis)
		list, last, err = f.handOut(session, list, sent, resp, buf)
	}
	if err != nil {
		conn.Close()
		return list, -1, fmt.Errorf("%w: Fetch v%d: %w", kconn.ErrNonsense, v, err)
	}
	return list, last, nil
}

// encode writes a request into f.body, and returns its session and its version.
func (f *fetcher) encode(conn *kconn.Conn, list []asked, kind fetchKind, wait time.Duration) (*fetchsession.Session, int16, error) {
	session, n := &f.session, len(list)
	if !f.pace.forBacklog() {
		n += session.Kept()
	}
	most := f.partitionBytes(conn, n)
	f.want = f.want[:0]
	for i := range list {
		a := &list[i]
		if a.spec.windowed || kind != fetchAll || f.pace.forBacklog() {
			session = &f.aside
		}
		f.want = append(f.want, a.p.wanted(a.spec, most))
		// A new partition's first batch waits for a ledger write, and holds its answer's memory meanwhile. If one
		// answer has a little of every partition, these writes share their transactions.
		if a.spec.first {
			f.want[i].MaxBytes = min(most, f.maxBytes()/int32(max(len(f.partitions()), 1)))
		}
	}
	v, err := conn.Version(int16(kmsg.Fetch), 4, session.Newest(f.want))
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
	session.Fill(&req, f.want, time.Now())
	f.body = req.AppendTo(f.body[:0])
	return session, v, nil
}

func (p *Pipeline) wanted(spec fetchSpec, most int32) fetchsession.Partition {
	return fetchsession.Partition{
		Topic: p.topic, TopicID: spec.id, Partition: p.partition,
		Offset: spec.offset, LeaderEpoch: spec.current, LastEpoch: spec.lastEpoch, MaxBytes: most,
	}
}

// handOut gives each partition its part of an answer. It wakes the writers afterwards, so that their next requests
// carry all of it.
func (f *fetcher) handOut(
	session *fetchsession.Session,
	list []asked,
	sent time.Time,
	resp *kmsg.FetchResponse,
	buf *kconn.Buffer,
) (_ []asked, last int, err error) {
	var due wakeUps
	defer due.send(f.ws)
	last = -1
	now := time.Now()
	f.brought = len(buf.Bytes())
	f.trickles = f.brought < trickleBytes
	if f.trickles && f.level == priority.Ordinary && !f.windows.Load() {
		due.trickle = newTrickle(f.fit == 0)
		defer due.trickle.release(f.ws)
	}
	err = session.Read(resp, func(i int, rp *fetchsession.Answer) {
		list = f.withNews(session, list, sent)
		a := &list[i]
		a.fed = len(rp.RecordBatches) > 0
		if a.fed {
			last = max(last, i)
		}
		f.pace.bytes[a.spec.rank] += len(rp.RecordBatches)
		a.told = true
		if a.spec.uncommitted {
			a.end = endOf(rp, a.spec.offset)
		}
		f.trickles = f.trickles && endOf(rp, a.spec.offset).atHigh
		f.weigh(a, rp)
		a.p.fetched(a, rp, buf, now, &due)
	})
	list = f.withNews(session, list, sent)
	if err != nil || kconn.Throttled(resp) {
		return list, last, err
	}
	if session == &f.session {
		f.voucher.renew(sent, now) // only now, when those with news no longer rely on it
	}
	if last >= 0 && now.Sub(f.confirmed) < confirmEvery {
		return list, last, nil
	}
	f.confirmed = now
	var same fetchsession.Answer
	for i := range list {
		a := &list[i]
		var ok bool
		same, ok = session.Unchanged(i)
		if ok {
			a.p.fetched(a, &same, buf, now, &due)
		} else if !a.told && last < 0 { // an answer with records may just have been full
			a.p.leftOut(a.token)
			due.source = true
		}
		// An idle partition at the source's end falls quiet: the fetch session keeps asking for it, and the fetcher is spared looking at
		// it until a response has news. f.aside leaves no session on the broker, and so can't do that. mayKeep is false for partitions
		// with transactions, and during the search for a partition that breaks requests.
		canKeep := session == &f.session && f.mayKeep
		if canKeep && session.AtEnd(i) && a.p.fallQuiet(f, a, now) {
			session.Keep(i)
			f.sleepers[partkey.Of(a.p.topic, a.p.partition)] = sleeper{a.p, a.token, now}
		}
	}
	return list, last, nil
}

// withNews rouses the quiet partitions that the session has ceased to keep while it read an answer, and appends them to list.
func (f *fetcher) withNews(session *fetchsession.Session, list []asked, sent time.Time) []asked {
	for i := len(list); i < session.Len(); i++ {
		q := session.Asked(i)
		k := partkey.Of(q.Topic, q.Partition)
		s := f.sleepers[k]
		delete(f.sleepers, k)
		s.p.Rouse()
		list = append(list, asked{
			p:     s.p,
			at:    i,
			token: s.token,
			spec:  fetchSpec{offset: q.Offset, current: q.LeaderEpoch, lastEpoch: q.LastEpoch, id: q.TopicID, asked: sent},
		})
	}
	return list
}
