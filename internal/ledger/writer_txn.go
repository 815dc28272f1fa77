package ledger

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// requestTimeout is the timeout of one request. After a timeout, the writer looks the leader or coordinator up again, because a broker that
// hangs may have been replaced.
const requestTimeout = 3 * time.Second

// entry is the key and the encoded value of a record that is about to be written to the ledger topic. A nil value is a tombstone.
type entry struct {
	key   string
	value []byte
}

// size estimates the entry's size in a batch.
func (e *entry) size() int { return len(e.key) + len(e.value) + 32 }

// classifyError reports whether a broker's error is worth a retry. It returns the error with advice or [ErrFenced] added where that
// applies.
func classifyError(err error) (retry bool, _ error) {
	switch {
	case err == nil:
		return false, nil
	case errors.Is(err, kerr.InvalidProducerEpoch), errors.Is(err, kerr.ProducerFenced),
		errors.Is(err, kerr.InvalidTxnState): // another writer or the coordinator has ended the transaction
		return false, fmt.Errorf("%w (%w)", ErrFenced, err)
	case errors.Is(err, kerr.ConcurrentTransactions): // the previous transaction is still being ended
		return true, err
	case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		return false, fmt.Errorf("%w: grant Write and Describe on transactional ids with the prefix %q", err, TransactionalIDPrefix)
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return false, fmt.Errorf("%w: grant Read, Write and Describe on the ledger's topic", err)
	}
	return kerr.IsRetriable(err), err
}

// retry calls try until it succeeds, fails for good, or ctx ends.
func (w *Writer) retry(ctx context.Context, try func() error) error {
	for pauses := backoff.New(5*time.Millisecond, 250*time.Millisecond); ; {
		again, err := classifyError(try())
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w (last: %w)", context.Cause(ctx), err)
		}
		if !again && !isConnectionError(err) {
			return err
		}
		if !pauses.Sleep(ctx) {
			return fmt.Errorf("%w (last: %w)", context.Cause(ctx), err)
		}
	}
}

// isConnectionError reports whether err comes from a failed connection or an unknown broker, rather than from a broker's response.
func isConnectionError(err error) bool {
	var ke *kerr.Error
	return !errors.As(err, &ke) && !errors.Is(err, errBadResponse) && !errors.Is(err, kgo.ErrClientClosed)
}

// errBadResponse means that a response doesn't contain the requested data.
var errBadResponse = errors.New("the broker's answer does not fit the question")

func (w *Writer) initProducer(ctx context.Context, n int32, oldID int64, oldEpoch int16) (id int64, epoch int16, err error) {
	err = w.retry(ctx, func() error {
		// Don't send InitProducerId while the ledger is being moved or is gone. The command that moves the ledger, and the writers of a new
		// ledger, use the same transactional ids and must not be fenced.
		if err := w.view.checkUsable(); err != nil {
			return err
		}
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID = kmsg.StringPtr(txnID(n))
		req.TransactionTimeoutMillis = int32(TransactionTimeout.Milliseconds())
		req.ProducerID = oldID
		req.ProducerEpoch = oldEpoch
		return w.requestCoordinator(ctx, n, req, func(r kmsg.Response) error {
			resp := r.(*kmsg.InitProducerIDResponse)
			id, epoch = resp.ProducerID, resp.ProducerEpoch
			return kerr.ErrorForCode(resp.ErrorCode)
		})
	})
	return id, epoch, err
}

func (w *Writer) addPartition(ctx context.Context, n int32, p *producer) error {
	return w.retry(ctx, func() error {
		req := kmsg.NewPtrAddPartitionsToTxnRequest()
		req.TransactionalID = txnID(n)
		req.ProducerID = p.id
		req.ProducerEpoch = p.epoch
		t := kmsg.NewAddPartitionsToTxnRequestTopic()
		t.Topic = w.view.Name()
		t.Partitions = []int32{n}
		req.Topics = append(req.Topics, t)
		return w.requestCoordinator(ctx, n, req, func(r kmsg.Response) error {
			resp := r.(*kmsg.AddPartitionsToTxnResponse)
			if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
				return errBadResponse
			}
			return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
		})
	})
}

// abort aborts this producer's open transaction, if it has one.
func (w *Writer) abort(ctx context.Context, n int32, p *producer) error {
	err := w.retry(ctx, func() error {
		req := kmsg.NewPtrEndTxnRequest()
		req.TransactionalID = txnID(n)
		req.ProducerID = p.id
		req.ProducerEpoch = p.epoch
		return w.requestCoordinator(ctx, n, req, func(r kmsg.Response) error {
			if err := kerr.ErrorForCode(r.(*kmsg.EndTxnResponse).ErrorCode); !errors.Is(err, kerr.InvalidTxnState) {
				// Return every result except INVALID_TXN_STATE, which only means that no transaction is open.
				return err
			}
			return nil
		})
	})
	if err != nil {
		return fmt.Errorf("ledger partition %d: abort the open transaction: %w", n, err)
	}
	return nil
}

// errNoResponse means that a request was sent and its outcome is unknown.
var errNoResponse = errors.New("no answer")

// requestCoordinator sends one request to the transaction coordinator of ledger partition n. errorOf extracts the error from the response.
// The result is errNoResponse if the outcome is unknown. After an error, the next request looks the coordinator up again. kgo's own Request
// would instead keep dialling a dead coordinator until its timeout (LA-07).
func (w *Writer) requestCoordinator(ctx context.Context, n int32, req kmsg.Request, errorOf func(kmsg.Response) error) error {
	to, err := w.coordinator(ctx, n)
	if err != nil {
		return err
	}
	resp, err := to.Request(ctx, req)
	if err != nil {
		err = fmt.Errorf("%w: %w", errNoResponse, err)
	} else {
		err = errorOf(resp)
	}
	if err != nil && !errors.Is(err, kerr.ConcurrentTransactions) {
		// Look the coordinator up again after any error except CONCURRENT_TRANSACTIONS, which only the current coordinator returns.
		w.forgetCoordinator(n)
	}
	return err
}

// commit commits the transaction. Once a response is lost or unclear, the commit may have been stored, regardless of later responses. So
// commit must see the result of every try, and can't use kgo's Request, which retries silently.
func (w *Writer) commit(ctx context.Context, n int32, p *producer) error {
	unclear := false
	err := w.retry(ctx, func() error {
		req := kmsg.NewPtrEndTxnRequest()
		req.TransactionalID = txnID(n)
		req.ProducerID = p.id
		req.ProducerEpoch = p.epoch
		req.Commit = true
		err := w.requestCoordinator(ctx, n, req, func(r kmsg.Response) error {
			err := kerr.ErrorForCode(r.(*kmsg.EndTxnResponse).ErrorCode)
			if !unclear && err != nil && !isDefiniteRefusal(err) {
				// The coordinator may have stored the commit in spite of this error, so a later refusal doesn't prove that the write
				// failed.
				unclear = true
			}
			return err
		})
		unclear = unclear || errors.Is(err, errNoResponse)
		return err
	})
	if err != nil && unclear {
		return errors.Join(ErrUnknownOutcome, err)
	}
	return err
}

// isDefiniteRefusal reports whether an error in an EndTxn response means for certain that this request stored nothing.
func isDefiniteRefusal(err error) bool {
	for _, e := range []*kerr.Error{
		kerr.InvalidProducerEpoch, kerr.ProducerFenced, kerr.InvalidTxnState, kerr.InvalidProducerIDMapping,
		kerr.ConcurrentTransactions, kerr.NotCoordinator, kerr.CoordinatorLoadInProgress, kerr.TransactionalIDAuthorizationFailed,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// coordinator returns the connections to the transaction coordinator of ledger partition n.
func (w *Writer) coordinator(ctx context.Context, n int32) (*brokerPool, error) {
	w.mu.Lock()
	b, ok := w.coordinators[n]
	w.mu.Unlock()
	if ok {
		return b, nil
	}
	b, err := w.findCoordinator(ctx, n)
	if err == nil {
		w.mu.Lock()
		w.coordinators[n] = b
		w.mu.Unlock()
	}
	return b, err
}

func (w *Writer) forgetCoordinator(n int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.coordinators, n)
}

func (w *Writer) findCoordinator(ctx context.Context, n int32) (*brokerPool, error) {
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorKey = txnID(n)
	req.CoordinatorType = 1
	req.CoordinatorKeys = []string{txnID(n)} // version 4 and later
	resp, err := req.RequestWith(ctx, w.cl)
	if err != nil {
		return nil, err
	}
	if len(resp.Coordinators) == 1 {
		c := resp.Coordinators[0]
		resp.Host = c.Host
		resp.Port = c.Port
		resp.ErrorCode = c.ErrorCode
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		return nil, err
	}
	return w.conns.poolFor(resp.Host, resp.Port), nil
}

// produce writes one batch to ledger partition n and returns its base offset. Retrying a transactional batch is safe, because the broker
// recognises a duplicate by its sequence number.
func (w *Writer) produce(ctx context.Context, n int32, b batch) (base int64, err error) {
	err = w.retry(ctx, func() error {
		base, err = w.produceOnce(ctx, n, b)
		return err
	})
	return base, err
}

func (w *Writer) produceOnce(ctx context.Context, n int32, b batch) (int64, error) {
	responses, err := w.sendProduce(ctx, n, b.txn, map[int32][]byte{n: b.bytes})
	if err != nil {
		return 0, err
	}
	resp, ok := responses[n]
	if !ok {
		return 0, errBadResponse
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		w.forgetLeader(n)
		if resp.ErrorMessage != nil {
			return 0, fmt.Errorf("%w: %s", err, *resp.ErrorMessage)
		}
		return 0, err
	}
	return resp.BaseOffset, nil
}

// sendProduce sends one Produce request to the leader of ledger partition n. batches has one batch for each ledger partition to write, and
// that broker must lead all of those partitions.
func (w *Writer) sendProduce(
	ctx context.Context,
	n int32,
	txn *string,
	batches map[int32][]byte,
) (map[int32]kmsg.ProduceResponseTopicPartition, error) {
	if err := w.view.checkUsable(); err != nil {
		// The write must not land in a recreated ledger topic, or in a ledger that is being moved.
		return nil, err
	}
	leader, err := w.leader(ctx, n)
	if err != nil {
		return nil, err
	}
	req := kmsg.NewPtrProduceRequest()
	req.TransactionID = txn
	req.Acks = -1
	req.TimeoutMillis = int32(requestTimeout.Milliseconds())
	t := kmsg.NewProduceRequestTopic()
	t.Topic = w.view.Name()
	for partition, bytes := range batches {
		rp := kmsg.NewProduceRequestTopicPartition()
		rp.Partition = partition
		rp.Records = bytes
		t.Partitions = append(t.Partitions, rp)
	}
	req.Topics = append(req.Topics, t)
	resp, err := leader.Request(ctx, req)
	if err != nil {
		w.forgetLeader(n)
		return nil, err
	}
	responses := map[int32]kmsg.ProduceResponseTopicPartition{}
	for _, t := range resp.(*kmsg.ProduceResponse).Topics {
		for _, a := range t.Partitions {
			responses[a.Partition] = a
		}
	}
	return responses, nil
}

// highWatermark returns the current high watermark of ledger partition n.
func (w *Writer) highWatermark(ctx context.Context, n int32) (end int64, err error) {
	err = w.retry(ctx, func() error {
		leader, err := w.leader(ctx, n)
		if err != nil {
			return err
		}
		target := logread.Target{Topic: w.view.Name(), Partition: n, Epoch: -1}
		end, err = logread.OffsetOf(ctx, leader, logread.HighWatermark, target)
		if err != nil {
			w.forgetLeader(n)
		}
		return err
	})
	return end, err
}

func (w *Writer) leader(ctx context.Context, n int32) (*brokerPool, error) {
	w.mu.Lock()
	b, ok := w.leaders[n]
	w.mu.Unlock()
	if ok {
		return b, nil
	}
	name, err := w.view.waitForName(ctx)
	if err != nil {
		return nil, err
	}
	md, err := fetchMetadata(ctx, w.cl, name)
	if err != nil {
		return nil, err
	}
	all, err := leadersOf(md.Topic(name))
	if err != nil {
		return nil, err
	}
	brokers := md.Brokers
	w.conns.keepOnly(brokers)
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, id := range all {
		if at := slices.IndexFunc(brokers, func(b kadm.BrokerDetail) bool { return b.NodeID == id }); at >= 0 {
			w.leaders[int32(i)] = w.conns.poolFor(brokers[at].Host, brokers[at].Port)
		} else {
			delete(w.leaders, int32(i))
		}
	}
	b, ok = w.leaders[n]
	if !ok {
		return nil, kerr.LeaderNotAvailable
	}
	return b, nil
}

func (w *Writer) forgetLeader(n int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.leaders, n)
}

// batch is an encoded Kafka record batch that is ready to be produced to the ledger topic, together with its transactional id, if it has
// one.
type batch struct {
	txn   *string
	bytes []byte
}

func transactionalBatch(n int32, p *producer, es []entry) batch {
	return batch{txn: kmsg.StringPtr(txnID(n)), bytes: encodeBatch(p.id, p.epoch, p.seq, true, es)}
}

// encodeBatch makes a v2 record batch, uncompressed (KIP-98).
func encodeBatch(pid int64, epoch int16, seq int32, txn bool, es []entry) []byte {
	now := time.Now().UnixMilli()
	rb := kmsg.NewRecordBatch()
	rb.Magic = 2
	rb.PartitionLeaderEpoch = -1
	rb.ProducerID = pid
	rb.ProducerEpoch = epoch
	rb.FirstSequence = seq
	rb.FirstTimestamp = now
	rb.MaxTimestamp = now
	rb.NumRecords = int32(len(es))
	rb.LastOffsetDelta = rb.NumRecords - 1
	if txn {
		rb.Attributes = 1 << 4
	}
	var scratch []byte
	for i, e := range es {
		rec := kmsg.NewRecord()
		rec.OffsetDelta = int32(i)
		rec.Key = []byte(e.key)
		rec.Value = e.value
		// A record's length field is a varint that counts the bytes after it. The field takes one byte while it is 0. So encode the record
		// with length 0 first, and subtract that byte.
		scratch = rec.AppendTo(scratch[:0])
		rec.Length = int32(len(scratch) - 1)
		rb.Records = rec.AppendTo(rb.Records)
	}
	// The header has 49 bytes from partitionLeaderEpoch to the number of records.
	rb.Length = int32(49 + len(rb.Records))
	b := rb.AppendTo(nil)
	crc := crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli))
	rb.CRC = int32(crc)
	return rb.AppendTo(b[:0])
}
