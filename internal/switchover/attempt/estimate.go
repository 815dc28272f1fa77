package attempt

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// These constants are used to estimate how long a switch makes clients wait. They are fitted to benchmarks with 15 to 50,000 partitions, in
// which Lockstep shared two cores with the brokers and the clients. TestThePauseHoldsOnlyWhatItMust checks how much work a switch does
// during that wait.
const (
	basePause = 300 * time.Millisecond
	// transactionPause is the time that one transaction on the ledger topic takes. A switch needs up to one transaction for each partition
	// of that topic. Mirrored topics that get no writes cause no transaction.
	transactionPause = 10 * time.Millisecond
	partitionPause   = 80 * time.Microsecond
	// idlePause replaces partitionPause for the partitions of an idle topic. The estimate treats a topic as idle if the mirror has stored
	// no progress for it in the ledger within idleAfter.
	idlePause = 5 * time.Microsecond
	idleAfter = time.Minute
	// failoverPause is added for each partition if any instance runs an earlier release, because all partitions then fail over while the
	// clients wait.
	failoverPause = 900 * time.Microsecond
	offsetPause   = 10 * time.Microsecond
	idPause       = 50 * time.Microsecond
	// pauseTrips is the number of consecutive round trips to each cluster while the clients wait.
	pauseTrips = 20
)

// These constants estimate the parts of a client's wait. They come from the default settings of the Java client and librdkafka.
const (
	// retryWait is retry.backoff.max.ms. A client that must log in again also waits for reconnect.backoff.max.ms, which has the same value.
	retryWait = time.Second
	// heartbeatWait is heartbeat.interval.ms. A member learns from a heartbeat that it must join again.
	heartbeatWait = 3 * time.Second
	// findTrips is the number of round trips that a client needs to find its leaders or its coordinator. If the client must log in,
	// loginTrips is added, which is enough for two logins with TLS.
	findTrips, loginTrips = 5, 14
)

// estimate is a prediction of how long a switch would pause the fronts, and of how long producers and consumers would wait. The check
// before a switch shows it.
type estimate struct {
	pause time.Duration
	basis string // says in words what pause is based on
	switchover.WaitEstimate
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// estimateOf predicts how long a switch would make clients wait, from the gates' measurements. The other parameters are:
//   - partitions: the number of the mirror's partitions.
//   - idle: how many of them are in topics that are fully copied and get no writes.
//   - failovers: how many of them must fail over while the clients wait.
//   - last: the report of the previous switch.
//   - logins: whether the clients are assumed to log in.
func estimateOf(gates []switchover.Gate, partitions, idle, failovers int, last switchover.Report, logins bool) (e estimate) {
	var m switchover.Measurements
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
		time.Duration(partitions-idle)*partitionPause +
		time.Duration(idle)*idlePause +
		time.Duration(failovers)*failoverPause +
		time.Duration(m.TransactionalIDs)*idPause +
		pauseTrips*trip
	e.basis = "as estimated for " + plural.Of(partitions, "partition")
	// Assume that an open transaction will stay open for as long again as it has been open so far.
	drain := millis(m.OpenMillis)
	if work, waited, planned := recurringWork(last); planned {
		drain = max(drain, waited)
		if measured := min(millis(last.PauseMillis), max(work, e.pause)); measured != e.pause {
			e.pause = measured
			e.basis = "as in the last switch"
		}
	}
	// Copying many small records takes time even if they have few bytes in total.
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
	if slices.ContainsFunc(gates, func(g switchover.Gate) bool { return g.Name == consumersGate && g.Level == switchover.OK }) {
		// no member has to rejoin its group
		e.ConsumersMillis = (producers + retryWait).Milliseconds()
	}
	if m.TransactionalIDs > 0 {
		// Transactional producers wait for the open transactions to end, and afterwards must find their coordinator too.
		e.TransactionalMillis = (drain + producers + retryWait).Milliseconds()
	}
	return e
}

// recurringWork takes two durations from the report of a past switch, to predict the next switch. The first result is how long the clients'
// requests waited, without the time spent copying a backlog. The second is how long the switch waited for open transactions. The third
// result says whether these durations are valid, which requires a successful planned switch.
func recurringWork(r switchover.Report) (work, drain time.Duration, planned bool) {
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

// estimate predicts the pause of a switch of the mirror m. It assumes that the clients log in with SASL if Lockstep itself does.
func (s *switchLeader) estimate(m *switchover.Mirror, gates []switchover.Gate) estimate {
	all := s.Partitions(m.Mirror)
	// A switch skips most of its steps for an idle topic, which has caught up and gets no writes. All other topics are busy, and make the
	// clients wait longer.
	busy := map[string]bool{}
	for _, p := range all {
		switch {
		case !p.Flows():
			busy[p.Topic] = true // A partition that is not being copied is never treated as idle.
		case p.Checkpoint != nil && time.Since(p.Checkpoint.At) < idleAfter:
			// The mirror has recently stored its progress in the ledger, which suggests that clients are writing.
			busy[p.Topic] = true
		}
	}
	idle := len(slices.DeleteFunc(all, func(p *ledger.Partition) bool { return busy[p.Topic] }))
	failovers := 0
	if !ledger.AllSupportPrepared(s.View.Instances(), time.Now()) {
		idle, failovers = 0, len(all)
	}
	return estimateOf(gates, len(all), idle, failovers, s.lastReport(m.Mirror), m.SourceHasSASL)
}

func (e estimate) pauseText() string {
	return fmt.Sprintf("front would be shut for about %.1f s, %s", e.pause.Seconds(), e.basis)
}

func (e estimate) String() string {
	seconds := func(ms int64) string { return fmt.Sprintf("%.0f s", math.Ceil(float64(ms)/1000)) }
	text := "The " + e.pauseText() + ". Producers would wait about " + seconds(e.ProducersMillis)
	if e.TransactionalMillis > 0 {
		text += ", transactional ones " + seconds(e.TransactionalMillis) + ","
	}
	return text + " and consumers " + seconds(e.ConsumersMillis) + "."
}
