package cutover

import (
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// Measures are the findings of a gate that say how long a switch would take.
type Measures struct {
	RoundTripMicros int64 `json:"round_trip_us,omitempty"` // to one of the clusters
	Behind          int64 `json:"behind,omitempty"`        // offsets that are not mirrored yet
	// CatchUpMillis is the time for the BehindBytes. It rests on an assumed rate unless BytesPerSecond was measured.
	BehindBytes    int64 `json:"behind_bytes,omitempty"`
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
	CatchUpMillis  int64 `json:"catch_up_ms,omitempty"`
	Limited        bool  `json:"limited,omitempty"` // the mirror is at max_bytes_per_second, which a switch lifts
	// TransactionalIDs are described behind the fence. OpenMillis is the age of the oldest open transaction.
	TransactionalIDs int64 `json:"transactional_ids,omitempty"`
	OpenMillis       int64 `json:"open_ms,omitempty"`
	RebalanceMillis  int64 `json:"rebalance_ms,omitempty"` // for which the destination lets a new group wait
}

// Waits estimates how long clients with stock settings would get nothing done.
type Waits struct {
	ProducersMillis     int64 `json:"producers_ms"`
	ConsumersMillis     int64 `json:"consumers_ms"`               // members of groups
	TransactionalMillis int64 `json:"transactional_ms,omitempty"` // absent if no transactional id is known
}

// These parts of a pause are for two cores that also run the brokers and the clients. They fit the benchmarks' switches of
// 15, 1,000 and 10,000 partitions. TestThePauseHoldsOnlyWhatItMust counts the work behind them.
const (
	basePause = 400 * time.Millisecond
	// Each ledger partition that holds a record takes one transaction.
	transactionPause = 12 * time.Millisecond
	partitionPause   = 900 * time.Microsecond
	offsetPause      = 10 * time.Microsecond
	idPause          = 50 * time.Microsecond
	// pauseTrips is how many requests to each cluster follow one another behind the fence.
	pauseTrips = 30
)

// These parts of a client's wait come from the stock settings of Java and librdkafka.
const (
	// retryWait is retry.backoff.max.ms. A client that must log in again also waits reconnect.backoff.max.ms, as long.
	retryWait = time.Second
	// heartbeatWait is heartbeat.interval.ms. A member learns from a heartbeat that it must join again.
	heartbeatWait = 3 * time.Second
	// A client needs so many requests to find its leaders or its coordinator, and so many more for two logins with TLS.
	findTrips, loginTrips = 5, 14
)

// estimate is what a switch would cost.
type estimate struct {
	pause time.Duration
	basis string // of the pause
	Waits
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// estimateOf adds up what the gates have measured. last is the report of the newest attempt, and logins says that clients
// are taken to log in.
func estimateOf(gates []Gate, partitions int, last Report, logins bool) (e estimate) {
	var m Measures
	for _, g := range gates {
		m.RoundTripMicros += g.RoundTripMicros
		m.Behind += g.Behind
		m.CatchUpMillis += g.CatchUpMillis
		m.TransactionalIDs += g.TransactionalIDs
		m.OpenMillis, m.RebalanceMillis = max(m.OpenMillis, g.OpenMillis), max(m.RebalanceMillis, g.RebalanceMillis)
	}
	trip := time.Duration(m.RoundTripMicros) * time.Microsecond
	e.pause = basePause + time.Duration(min(partitions, ledger.Partitions))*transactionPause + time.Duration(partitions)*partitionPause +
		time.Duration(m.TransactionalIDs)*idPause + pauseTrips*trip
	e.basis = "as estimated for " + plural.Of(partitions, "partition")
	// An open transaction is taken to last as long again as it has so far.
	drain := millis(m.OpenMillis)
	if last.Outcome == Switched && last.PauseMillis > 0 {
		e.pause, e.basis = millis(last.PauseMillis), "as in the last switch"
		for _, s := range last.Steps {
			if s.Name == "transactions" {
				drain = max(drain, millis(s.Millis))
			}
		}
	}
	// Many small records take their time too, however few bytes they have.
	catchUp := max(millis(m.CatchUpMillis), time.Duration(m.Behind)*offsetPause)
	if e.pause += catchUp; catchUp >= time.Second {
		e.basis += " and for the backlog"
	}

	producers := e.pause + retryWait + findTrips*trip
	if logins {
		producers += retryWait + loginTrips*trip
	}
	e.ProducersMillis = producers.Milliseconds()
	e.ConsumersMillis = (producers + heartbeatWait + millis(m.RebalanceMillis)).Milliseconds()
	if m.TransactionalIDs > 0 { // they wait for the open transactions, and afterwards look for their coordinator too
		e.TransactionalMillis = (drain + producers + retryWait).Milliseconds()
	}
	return e
}

// estimate takes the clients to log in if Lockstep does.
func (s *Service) estimate(m *Mirror, gates []Gate) estimate {
	logins, _ := m.Source.OptValue(kgo.SASL).([]sasl.Mechanism)
	return estimateOf(gates, len(s.partitions(m.Mirror)), s.lastReport(m.Mirror), len(logins) > 0)
}

func (e estimate) String() string {
	seconds := func(ms int64) string { return fmt.Sprintf("%.0f s", math.Ceil(float64(ms)/1000)) }
	text := fmt.Sprintf("The front would be shut for about %.1f s, %s. Producers would wait about %s", e.pause.Seconds(), e.basis, seconds(e.ProducersMillis))
	if e.TransactionalMillis > 0 {
		text += ", transactional ones " + seconds(e.TransactionalMillis) + ","
	}
	return text + " and consumers " + seconds(e.ConsumersMillis) + "."
}
