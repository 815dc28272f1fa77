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

// These steps concern the new cluster's ledger as a whole.

const ledgerTopic, formerLedgerTopic = "__lockstep_ledger", "__mirror_state"

// inheritLedger gives a history that moves the ledger one with the name that releases 0.1 and 0.2 have used.
func (r *run) inheritLedger(s *site) {
	if slices.ContainsFunc(r.Steps, func(s plot.Step) bool { return s.Verb == "move-ledger" }) {
		s.unmoved = s.cluster.CreateTopic(formerLedgerTopic, 50, map[string]string{"cleanup.policy": "compact"}) == nil
	}
}

// moveLedger interrupts the command that renames the ledger, and gives it again.
func (r *run) moveLedger(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if !r.new.unmoved {
		return errIdle
	}
	r.new.unmoved = false
	r.crowd.hurry(200 * time.Millisecond)
	brief, cancel := context.WithTimeout(ctx, millis(s.Number(0)))
	defer cancel()
	r.operate(brief, r.new.instances[0], "lockstep ledger move")
	return r.restore(ctx, "lockstep ledger move")
}

// ledgerMovedAround reports whether the hasty operator has moved the ledger since a switch began, or just before. Each instance
// starts over then, a moment after the command has ended.
func (r *run) ledgerMovedAround(began time.Time) bool {
	const noticed = 3 * time.Second
	return r.Has("rash") && r.weather.since(began.Add(-noticed), causedBy("move-ledger"))
}

// awaitDisturbedSwitch finds out where such a switch has left the clients.
func (r *run) awaitDisturbedSwitch(ctx context.Context) error {
	r.Count(plot.Excuses, "a switch that was ready meets a move of the ledger", 1)
	r.attempted = true
	r.attemptOf = r.next()
	return r.awaitAttempt(ctx)
}

// deleteLedger deletes the ledger at the brokers, and gives the instances time to notice.
func (r *run) deleteLedger(ctx context.Context) error {
	r.crowd.hurry(200 * time.Millisecond)
	name := ledgerTopic
	if r.new.cluster.TopicInfo(ledgerTopic) == nil { // no operator has moved it yet
		name = formerLedgerTopic
	}
	r.new.unmoved = false
	err := r.new.cluster.DeleteTopic(name)
	backoff.Sleep(ctx, 5*time.Second)
	return err
}

// restore runs commands that must succeed.
func (r *run) restore(ctx context.Context, lines ...string) error {
	for _, line := range lines {
		if r.Has("sites") {
			line += " --cluster " + newSite
		}
		if out := r.operate(ctx, r.new.instances[0], line); out.code != 0 {
			return plot.Faultf("a ledger can't be brought back", "`%s`: %v", line, out)
		}
	}
	return nil
}

// rebuildLedger loses the ledger with every instance that has it in memory, and makes it from the logs. Clients that have
// read the new cluster would need a restart then, so this step is for a history in which they have not left the old one.
func (r *run) rebuildLedger(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	moves := []string{"switch", "begin-switch", "meddle", "lose", "sever", "empty", "die"}
	if r.Has("sites") || slices.ContainsFunc(r.Steps[:r.step], func(s plot.Step) bool { return slices.Contains(moves, s.Verb) }) {
		return errIdle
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
	if err := r.restore(ctx, "lockstep ledger rebuild --clients-on source"); err != nil {
		return err
	}
	if err := r.settle(ctx, s); err != nil || !r.Has("same") {
		return err
	}
	if err := r.restore(ctx, "lockstep recopy --topic "+strings.Join(topics(), " --topic ")); err != nil {
		return err
	}
	return r.settle(ctx, s)
}

// restartAfterRebuild ends the transactions that finished producers have left open with a longer timeout than their own. A rebuilt
// ledger lacks the timeouts, so its command tells the operator to restart the clients. The history's clients go on instead.
func (r *run) restartAfterRebuild(ctx context.Context) {
	rebuilt := slices.ContainsFunc(r.Steps, func(s plot.Step) bool { return s.Verb == "rebuild-ledger" })
	if !rebuilt {
		return
	}
	cl := r.crowd.client("administrator", kgo.SeedBrokers(r.inUse().cluster.Addrs()...))
	defer cl.Close()
	described, _ := kadm.NewClient(cl).DescribeTransactions(ctx, "old-protocol", "new-protocol") // the audit finds what stays open
	for _, txn := range described.Sorted() {
		if txn.State != "Ongoing" || millis(int(txn.TimeoutMillis)) <= transactionTimeout {
			continue
		}
		r.Count(plot.Excuses, "a transaction outlasts its timeout, because a rebuilt ledger lacks that", 1)
		successor := r.crowd.transactional(txn.TxnID, "new")
		_, _, _ = successor.ProducerID(ctx)
		successor.Close()
	}
}

// dropLedger deletes the ledger, and brings it back from an instance's memory, as the manual says.
func (r *run) dropLedger(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if err := r.deleteLedger(ctx); err != nil {
		return err
	}
	return r.restore(ctx, "lockstep ledger export --output ledger.json", "lockstep ledger import --input ledger.json")
}

// awaitCopies waits until the copy of each partition has a record, because only a record's stamp proves an offset.
func (r *run) awaitCopies(ctx context.Context) error {
	copies := map[place]bool{}
	cl := r.crowd.client("auditor", kgo.SeedBrokers(r.new.address+":"+proxyPort), kgo.ConsumeTopics(topics()...))
	defer cl.Close()
	for len(copies) < len(topics())*partitions {
		for record := range cl.PollFetches(ctx).RecordsAll() {
			copies[place{topic: record.Topic, partition: record.Partition}] = true
		}
		if ctx.Err() != nil {
			return plot.Faultf("a partition's copy stays empty", "only these have records: %v", copies)
		}
	}
	return nil
}
