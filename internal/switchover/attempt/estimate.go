package attempt

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// These parts of a pause are for two cores that also run the brokers and the clients. They fit the benchmarks' switches of
// 15 to 50,000 partitions. TestThePauseHoldsOnlyWhatItMust counts the work behind them.
const (
	basePause = 300 * time.Millisecond
	// Each ledger partition that holds a busy partition takes one transaction.
	transactionPause = 10 * time.Millisecond
	partitionPause   = 80 * time.Microsecond
	// quietPause replaces it in a topic whose checkpoints are all older than quietAfter.
	quietPause = 5 * time.Microsecond
	quietAfter = time.Minute
	// stopPause is added for each partition beside an earlier release, because all of them then stop behind the fence.
	stopPause   = 900 * time.Microsecond
	offsetPause = 10 * time.Microsecond
	idPause     = 50 * time.Microsecond
	// pauseTrips is how many requests to each cluster follow one another behind the fence.
	pauseTrips = 20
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
	switchover.Waits
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// estimateOf adds up what the gates have measured. last is the report of the newest attempt, and logins says that clients
// are taken to log in. Of the partitions, quiet are in quiet topics, and stops stop behind the fence.
func estimateOf(gates []switchover.Gate, partitions, quiet, stops int, last switchover.Report, logins bool) (e estimate) {
	var m switchover.Measures
	for _, g := range gates {
		m.RoundTripMicros += g.RoundTripMicros
		m.Behind += g.Behind
		m.CatchUpMillis += g.CatchUpMillis
		m.TransactionalIDs += g.TransactionalIDs
		m.OpenMillis = max(m.OpenMillis, g.OpenMillis)
		m.RebalanceMillis = max(m.RebalanceMillis, g.RebalanceMillis)
	}
	trip := time.Duration(m.RoundTripMicros) * time.Microsecond
	e.pause = basePause +
		time.Duration(min(partitions, ledger.Partitions))*transactionPause +
		time.Duration(partitions-quiet)*partitionPause +
		time.Duration(quiet)*quietPause +
		time.Duration(stops)*stopPause +
		time.Duration(m.TransactionalIDs)*idPause +
		pauseTrips*trip
	e.basis = "as estimated for " + plural.Of(partitions, "partition")
	// An open transaction is taken to last as long again as it has so far.
	drain := millis(m.OpenMillis)
	if work, waited, planned := workOf(last); planned {
		drain = max(drain, waited)
		if measured := min(millis(last.PauseMillis), max(work, e.pause)); measured != e.pause {
			e.pause = measured
			e.basis = "as in the last switch"
		}
	}
	// Many small records take their time too, however few bytes they have.
	catchUp := max(millis(m.CatchUpMillis), time.Duration(m.Behind)*offsetPause)
	e.pause += catchUp
	if catchUp >= time.Second {
		e.basis += " and for the backlog"
	}

	producers := e.pause + retryWait + findTrips*trip
	if logins {
		producers += retryWait + loginTrips*trip
	}
	e.ProducersMillis = producers.Milliseconds()
	e.ConsumersMillis = (producers + heartbeatWait + millis(m.RebalanceMillis)).Milliseconds()
	if slices.ContainsFunc(gates, func(g switchover.Gate) bool { return g.Name == consumersGate && g.Level == switchover.OK }) { // nobody joins again
		e.ConsumersMillis = (producers + retryWait).Milliseconds()
	}
	if m.TransactionalIDs > 0 { // they wait for the open transactions, and afterwards look for their coordinator too
		e.TransactionalMillis = (drain + producers + retryWait).Milliseconds()
	}
	return e
}

// workOf returns how much of a switch's pause the next one will need again, which leaves out the waits for backlogs. drain is
// the time that it gave to open transactions. A switch from a lost source tells neither.
func workOf(r switchover.Report) (work, drain time.Duration, planned bool) {
	for _, s := range r.Steps {
		switch s.Name {
		case "transactions":
			drain = millis(s.Millis)
			planned = true
		case "seat", "arm", "prepare", "catch up", "open":
		default:
			work += millis(s.Millis)
		}
	}
	return work, drain, planned && r.Outcome == switchover.Switched && r.PauseMillis > 0
}

// estimate takes the clients to log in if Lockstep does.
func (s *leader) estimate(m *switchover.Mirror, gates []switchover.Gate) estimate {
	logins, _ := m.Source.OptValue(kgo.SASL).([]sasl.Mechanism)
	all := s.Partitions(m.Mirror)
	// A switch skips most of its steps for a quiet topic, which has caught up and gets no writes. All other topics are busy, and make the
	// clients wait longer.
	busy := map[string]bool{}
	for _, p := range all {
		switch {
		case !p.Flows():
			busy[p.Topic] = true // A partition that is not being copied never counts as quiet.
		case p.Checkpoint != nil && time.Since(p.Checkpoint.At) < quietAfter:
			busy[p.Topic] = true // The mirror has lately stored its progress in a checkpoint, which suggests that clients write.
		}
	}
	quiet := len(slices.DeleteFunc(all, func(p *ledger.Partition) bool { return busy[p.Topic] }))
	stops := 0
	if !ledger.AllSupportPrepared(s.View.Instances(), time.Now()) {
		quiet, stops = 0, len(all)
	}
	return estimateOf(gates, len(all), quiet, stops, s.lastReport(m.Mirror), len(logins) > 0)
}

func (e estimate) shut() string {
	return fmt.Sprintf("front would be shut for about %.1f s, %s", e.pause.Seconds(), e.basis)
}

func (e estimate) String() string {
	seconds := func(ms int64) string { return fmt.Sprintf("%.0f s", math.Ceil(float64(ms)/1000)) }
	text := "The " + e.shut() + ". Producers would wait about " + seconds(e.ProducersMillis)
	if e.TransactionalMillis > 0 {
		text += ", transactional ones " + seconds(e.TransactionalMillis) + ","
	}
	return text + " and consumers " + seconds(e.ConsumersMillis) + "."
}
