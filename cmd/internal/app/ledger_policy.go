package app

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// ledgerConfigCheck holds the result of checking the ledger topic's configs. It remembers if somebody has set configs under which the topic
// loses entries, so that `lockstep status` can report the incident.
type ledgerConfigCheck struct {
	found atomic.Pointer[unsafeLedgerConfig]
}

// unsafeLedgerConfig describes configs that were found on the ledger's topic and under which the topic can lose entries, such as
// cleanup.policy=delete. It also says whether Lockstep could restore the required values.
type unsafeLedgerConfig struct {
	topic      string
	has, needs []string // the actual and the required configs, as key=value
	at         time.Time
	// err is the reason why the required configs were not restored. It is nil if they were restored.
	err error
}

// errTrimmed means that the ledger's topic has a wrong config, such as cleanup.policy=delete, and has already lost entries. Lockstep
// doesn't correct the config then, because the wrong config keeps instances from starting. With a corrected config, an instance would start
// and serve clients from an incomplete ledger.
var errTrimmed = errors.New("the destination has already deleted entries")

// repairLedgerConfig restores the required configs of the ledger's topic if they are wrong, and returns what it found. It returns nil if
// the configs are right or can't be read.
func (h *clusterPart) repairLedgerConfig(ctx context.Context) *unsafeLedgerConfig {
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	name, err := h.ledgerName(ctx)
	if err != nil {
		return nil
	}
	described, err := h.adm.DescribeTopicConfigs(ctx, name)
	if err != nil || len(described) != 1 || described[0].Err != nil {
		return nil
	}
	w := &unsafeLedgerConfig{topic: name, at: time.Now()}
	var changes []kadm.AlterConfig
	needed := map[string]string{"cleanup.policy": "compact", "unclean.leader.election.enable": "false"}
	for _, c := range described[0].Configs {
		if want, ok := needed[c.Key]; ok && c.MaybeValue() != want {
			w.has = append(w.has, c.Key+"="+c.MaybeValue())
			w.needs = append(w.needs, c.Key+"="+want)
			changes = append(changes, kadm.AlterConfig{Op: kadm.SetConfig, Name: c.Key, Value: &want})
		}
	}
	before := h.ledgerConfig.found.Load()
	if len(changes) == 0 {
		if before != nil && before.err != nil {
			h.ledgerConfig.found.Store(nil) // An operator has corrected the configs.
		}
		return nil
	}
	w.err = h.alterLedgerConfig(ctx, name, changes)
	h.ledgerConfig.found.Store(w)
	if w.err == nil {
		h.log.Warn("the ledger's topic had configs under which it loses entries, and Lockstep has set them back", "had", w.has)
	} else if before == nil || before.err == nil {
		h.log.Error("the ledger's topic has configs under which it loses entries, and they were not set back",
			"has", w.has, "needs", w.needs, "err", w.err)
	}
	return w
}

func (h *clusterPart) alterLedgerConfig(ctx context.Context, name string, changes []kadm.AlterConfig) error {
	starts, err := ask.Offsets(ctx, h.client, logread.Start, name)
	if err != nil {
		return err
	}
	all := maps.Collect(starts.Known())
	if len(all) != ledger.Partitions {
		return errors.New("the topic is no ledger")
	}
	for _, start := range all {
		if start > 0 { // Compaction never moves the log start offset, so entries have been deleted.
			return errTrimmed
		}
	}
	altered, err := h.adm.AlterTopicConfigs(ctx, changes, name)
	if err == nil && len(altered) == 1 {
		err = altered[0].Err
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errNotAltered, err)
	}
	return nil
}

var errNotAltered = errors.New("the destination refuses the change")

// tolerateUnsafeConfig decides whether the instance may start although ledger.EnsureTopic has found a fault in the existing ledger topic.
// rejection is EnsureTopic's error.
//
// If the fault is only a wrong config, such as cleanup.policy=delete, and no entry has been lost yet, tolerateUnsafeConfig tries to correct
// the config and returns nil. Refusing to start would leave the clients without a proxy.
func (h *clusterPart) tolerateUnsafeConfig(ctx context.Context, rejection error) error {
	wrong, _ := errors.AsType[*ledger.TopicError](rejection)
	switch w := h.repairLedgerConfig(ctx); {
	case w == nil: // Another instance may have restored the configs.
		ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
		defer cancel()
		return ledger.EnsureTopic(ctx, h.adm, h.rf)
	case errors.Is(w.err, errTrimmed):
		return fmt.Errorf("ledger topic %s has %s, and %w: %s", w.topic, strings.Join(w.has, ", "), w.err, lostLedgerHint)
	case w.err == nil, errors.Is(w.err, errNotAltered):
		// The configs were restored, or the brokers have refused the change. In both cases the ledger is still complete, so the instance
		// may start, unless the topic was rejected for something other than its configs.
		if wrong != nil && wrong.Kind == ledger.WrongConfigs {
			return nil
		}
	}
	return rejection
}

const lostLedgerHint = `see "The ledger topic is lost or unreadable" in docs/troubleshooting.md`

// trouble returns what `lockstep status` says about wrong configs of the ledger's topic, or nil if there is nothing to say.
func (p *ledgerConfigCheck) trouble() *problem.Problem {
	w := p.found.Load()
	if w == nil {
		return nil // The configs were never found wrong, or an operator has corrected them.
	}
	if w.err == nil && time.Since(w.at) > verdict.IncidentLife {
		return nil // Lockstep corrected the configs long ago, and no longer warns about the incident.
	}

	tool := problem.Tool("kafka-configs.sh --bootstrap-server DESTINATION:9092 --topic", w.topic)
	t := &problem.Problem{
		Kind: verdict.KindLedgerConfig, Title: "ledger's configs were changed", Command: tool.With("--describe"),
		Cause:  fmt.Sprintf("somebody set %s on topic %s, under which it loses entries", strings.Join(w.has, ", "), w.topic),
		Remedy: "Lockstep has set that back. Keep the tool or the person that did it away from this topic.",
	}
	if w.err != nil {
		t.Blocks = true
		t.Title = "ledger may lose entries"
		t.Cause = t.Cause + ". Lockstep has not set that back: " + w.err.Error()
		t.Remedy = "Set it back, or grant Lockstep's user AlterConfigs on the topic."
		t.Command = tool.With("--alter", "--add-config", strings.Join(w.needs, ","))
	}
	if errors.Is(w.err, errTrimmed) {
		t.Remedy = "Keep this instance running, because it still knows them, and " + lostLedgerHint + "."
		t.Command = tool.With("--describe")
	}
	return t
}
