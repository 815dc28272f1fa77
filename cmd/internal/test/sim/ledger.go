package sim

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The steps in this file move, delete or rebuild the new cluster's ledger. These are the current and the former name of its topic.

const ledgerTopic, formerLedgerTopic = "__lockstep_ledger", "__mirror_state"

// createLegacyLedger creates a ledger topic with the name that releases 0.1 and 0.2 used, if the history has the step "move-ledger".
func (r *run) createLegacyLedger(s *site) {
	if slices.ContainsFunc(r.Steps, func(s plot.Step) bool { return s.Verb == "move-ledger" }) {
		s.legacyLedger = s.cluster.CreateTopic(formerLedgerTopic, 50, map[string]string{"cleanup.policy": "compact"}) == nil
	}
}

// moveLedger interrupts `lockstep ledger move`, which renames the ledger, and then runs the command again.
func (r *run) moveLedger(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if !r.new.legacyLedger {
		return errNothingToDo
	}
	r.new.legacyLedger = false
	r.workload.speedUp(200 * time.Millisecond)
	brief, cancel := context.WithTimeout(ctx, millis(s.Number(0)))
	defer cancel()
	r.operate(brief, r.new.instances[0], "lockstep ledger move")
	return r.runLedgerCommands(ctx, "lockstep ledger move")
}

// ledgerMovedAround reports whether the hasty operator has moved the ledger since a switch began, or just before. A move makes every
// instance start over, shortly after the command has ended.
func (r *run) ledgerMovedAround(began time.Time) bool {
	const noticed = 3 * time.Second
	return r.Has("rash") && r.disturbances.anySince(began.Add(-noticed), causedBy("move-ledger"))
}

// awaitDisturbedSwitch finds out which cluster the clients use after a switch that a move of the ledger has interrupted.
func (r *run) awaitDisturbedSwitch(ctx context.Context) error {
	r.Count(plot.Excuses, "a switch that was ready meets a move of the ledger", 1)
	r.attemptPending = true
	r.attemptOf = r.nextWave()
	return r.awaitAttempt(ctx)
}

// deleteLedger deletes the ledger at the brokers, and gives the instances time to notice.
func (r *run) deleteLedger(ctx context.Context) error {
	r.workload.speedUp(200 * time.Millisecond)
	name := ledgerTopic
	if r.new.cluster.TopicInfo(ledgerTopic) == nil { // the ledger still has its former name
		name = formerLedgerTopic
	}
	r.new.legacyLedger = false
	err := r.new.cluster.DeleteTopic(name)
	backoff.Sleep(ctx, 5*time.Second)
	return err
}

// runLedgerCommands runs commands for the new cluster's ledger, and returns an error if one of them fails.
func (r *run) runLedgerCommands(ctx context.Context, lines ...string) error {
	for _, line := range lines {
		if r.Has("sites") {
			line += " --cluster " + newSite
		}
		if out := r.operate(ctx, r.new.instances[0], line); out.Code != 0 {
			return plot.Faultf("a ledger can't be brought back", "`%s`: %v", line, out.OneLine())
		}
	}
	return nil
}

// rebuildLedger deletes the ledger, kills every instance that has it in memory, and rebuilds the ledger from the topics' logs. Clients that
// have read from the new cluster would then need a restart. So the step does nothing if the clients may have left the old cluster.
func (r *run) rebuildLedger(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	moves := []string{"switch", "begin-switch", "meddle", "lose", "sever", "empty", "die"}
	if r.Has("sites") || slices.ContainsFunc(r.Steps[:r.step], func(s plot.Step) bool { return slices.Contains(moves, s.Verb) }) {
		return errNothingToDo
	}
	if err := r.awaitCopies(ctx); err != nil {
		return err
	}
	if err := r.deleteLedger(ctx); err != nil {
		return err
	}
	r.new.topicKeys = ", source_ids: all" // as the manual says
	for _, i := range r.new.instances {
		i.kill()
		if err := r.configure(i); err != nil {
			return err
		}
	}
	if err := r.mend(ctx, s); err != nil {
		return err
	}
	backoff.Sleep(ctx, 5*time.Second)
	if err := r.runLedgerCommands(ctx, "lockstep ledger rebuild --clients-on source"); err != nil {
		return err
	}
	if err := r.settle(ctx, s); err != nil || !r.Has("same") {
		return err
	}
	if err := r.runLedgerCommands(ctx, "lockstep recopy --topic "+strings.Join(topics(), " --topic ")); err != nil {
		return err
	}
	return r.settle(ctx, s)
}

// restartAfterRebuild ends the transactions that finished producers have left open with a longer timeout than the producers had requested.
// A rebuilt ledger doesn't contain the timeouts, so the rebuild command tells the operator to restart the clients. The simulated clients
// are not restarted at that point, and this function makes up for it.
func (r *run) restartAfterRebuild(ctx context.Context) {
	rebuilt := slices.ContainsFunc(r.Steps, func(s plot.Step) bool { return s.Verb == "rebuild-ledger" })
	if !rebuilt {
		return
	}
	cl := r.workload.client("administrator", kgo.SeedBrokers(r.inUse().cluster.Addrs()...))
	defer cl.Close()
	// after an error, the audit finds any transaction that stays open
	described, _ := kadm.NewClient(cl).DescribeTransactions(ctx, "old-protocol", "new-protocol")
	for _, txn := range described.Sorted() {
		if txn.State != "Ongoing" || millis(int(txn.TimeoutMillis)) <= transactionTimeout {
			continue
		}
		r.Count(plot.Excuses, "a transaction outlasts its timeout, because a rebuilt ledger lacks that", 1)
		successor := r.workload.transactional(txn.TxnID, "new")
		_, _, _ = successor.ProducerID(ctx)
		successor.Close()
	}
}

// dropLedger deletes the ledger, and restores it from an instance's memory, as the manual describes.
func (r *run) dropLedger(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if err := r.deleteLedger(ctx); err != nil {
		return err
	}
	return r.runLedgerCommands(ctx, "lockstep ledger export --output ledger.json", "lockstep ledger import --input ledger.json")
}

// awaitCopies waits until the copy of each partition has a record. A rebuild can only recover a partition's offsets from the source offset
// in a mirrored batch's header.
func (r *run) awaitCopies(ctx context.Context) error {
	copies := map[location]bool{}
	cl := r.workload.client("auditor", kgo.SeedBrokers(r.new.address+":"+proxyPort), kgo.ConsumeTopics(topics()...))
	defer cl.Close()
	for len(copies) < len(topics())*partitions {
		for record := range cl.PollFetches(ctx).RecordsAll() {
			copies[location{topic: record.Topic, partition: record.Partition}] = true
		}
		if ctx.Err() != nil {
			return plot.Faultf("a partition's copy stays empty", "only these have records: %v", copies)
		}
	}
	return nil
}
