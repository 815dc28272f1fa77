package sim

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// With the word rash, a second operator polls every instance. This operator runs each command as soon as Lockstep suggests it, whatever is
// broken or in progress. The operator then runs the follow-up commands from the guides without reviewing any output. The final audit finds
// any records that were lost or duplicated as a result.

const (
	// hastyPollInterval is the pause between two requests for an instance's verdict.
	hastyPollInterval = 300 * time.Millisecond
	// hastyRepeatAfter is how long the operator waits before repeating a command that Lockstep still suggests.
	hastyRepeatAfter = 20 * time.Second
)

// hastyOperator is a simulated operator who runs each command as soon as Lockstep suggests it, to test that badly timed commands lose or
// duplicate no records. It is safe for concurrent use.
type hastyOperator struct {
	*run
	ctx     context.Context // cancelled when the operator must end
	working sync.WaitGroup

	mu  sync.Mutex
	ran map[string]time.Time // when each command was last run, by command and site
}

// startHasty starts the hasty operator if the history has the word rash. It returns a function that ends the operator and waits for its
// commands.
func (r *run) startHasty(ctx context.Context) (end func()) {
	if !r.Has("rash") {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	h := &hastyOperator{run: r, ctx: ctx, ran: map[string]time.Time{}}
	r.hasty = h
	for _, i := range slices.Concat(r.new.instances, r.old.instances) {
		h.working.Go(func() { h.pollVerdicts(i) })
	}
	return func() {
		cancel()
		h.working.Wait()
	}
}

func (h *hastyOperator) pollVerdicts(i *instance) {
	for backoff.Sleep(h.ctx, hastyPollInterval) {
		v, err := h.verdictAt(h.ctx, i)
		if err != nil {
			continue
		}
		said := []string{v.Text, v.Next.Text, "`" + v.Next.Command + "`", "`" + v.Command + "`"}
		for _, t := range v.Troubles {
			said = append(said, t.Cause, t.Remedy, "`"+t.Command+"`")
		}
		h.runSuggested(i, strings.Join(said, "\n"))
	}
}

// onSwitchReport runs the commands that a switch's report suggests. After a successful switch, it also restores the diverged records from
// the former source, which is the next step of a migration. h may be nil.
func (h *hastyOperator) onSwitchReport(at *instance, rep operator.SwitchReport, printed string) {
	if h == nil {
		return
	}
	h.runSuggested(at, printed)
	if rep.Outcome != "switched" {
		return
	}
	for _, i := range h.instancePerConfig() {
		h.working.Go(func() { h.exportAndImport(i) })
	}
}

// instancePerConfig returns one instance for each installation that has a configuration of its own.
func (h *hastyOperator) instancePerConfig() []*instance {
	if h.Has("sites") || !h.mirrorsBack() {
		return h.new.instances[:1]
	}
	return []*instance{h.new.instances[0], h.old.instances[0]}
}

// needsHumanDecision reports whether a command moves clients, starts or forgets an instance, ends a protection or discards records.
// Lockstep suggests such commands under a condition that only a person can judge, such as "if the source is down for its clients too". Only
// the history's steps run them.
func needsHumanDecision(line string) bool {
	words := strings.Fields(line)
	if slices.Contains(words, "--check") {
		return false
	}
	return slices.Contains([]string{
		"switch", "failover", "lift", "detach", "delete", "serve", "forget",
	}, words[1]) || slices.Contains(words, "--discard-local")
}

// runSuggested starts the Lockstep commands that text suggests, all at the same time.
func (h *hastyOperator) runSuggested(at *instance, text string) {
	verbOnOneLine := regexp.MustCompile(`^lockstep [a-z].*$`)
	for _, line := range operator.SuggestedCommands(text) {
		if verbOnOneLine.MatchString(line) && !needsHumanDecision(line) && h.isDue(at, line) {
			h.working.Go(func() { h.runCommand(at, line) })
		}
	}
}

func (h *hastyOperator) isDue(at *instance, line string) bool {
	if !h.Has("sites") {
		line += " at " + at.site.name
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.ran[line]) < hastyRepeatAfter {
		return false
	}
	h.ran[line] = time.Now()
	return true
}

// runCommand runs a command, and then its follow-up commands. Lockstep may refuse the command, but a usage error fails the history.
func (h *hastyOperator) runCommand(at *instance, line string) {
	ctx, cancel := context.WithTimeout(h.ctx, stepTimeout)
	defer cancel()
	if strings.HasPrefix(line, "lockstep ledger move") { // clients wait during the move, as they do in the step "move-ledger"
		defer h.disturbances.beginStep(plot.NewStep("move-ledger"))(false)
	}
	if strings.HasPrefix(line, "lockstep late append") {
		// Export first, so that the audit knows which records will reappear at other offsets.
		h.tryRestore(ctx, func() error {
			_, err := h.export(ctx, at, "late")
			return err
		})
	}
	out := h.operate(ctx, at, line)
	h.Count(plot.Events, "the hasty operator runs a command", 1)
	if out.Code == operator.WrongUsage {
		h.observed.fail(plot.Faultf("advice can't be run as printed", "`%s`: %v", line, out.OneLine()))
	}
	h.runSuggested(at, out.Stdout+out.Stderr)
	switch verb := strings.Fields(line)[1]; verb {
	case "late":
		h.tryRestore(ctx, func() error { return h.appendLate(ctx) })
	case "diverged", "failback":
		h.exportAndImport(at)
	}
}

// exportAndImport exports the diverged records, and tries to import them in each installation. An import may be refused.
func (h *hastyOperator) exportAndImport(at *instance) {
	ctx, cancel := context.WithTimeout(h.ctx, stepTimeout)
	defer cancel()
	h.tryRestore(ctx, func() error {
		file, err := h.export(ctx, at, "diverged")
		if file == "" {
			return err
		}
		for _, i := range h.instancePerConfig() {
			h.operate(ctx, i, "lockstep diverged import --all --input "+file)
		}
		return nil
	})
}

// tryRestore runs f, which runs commands that restore records. The commands may fail, but an export with wrong records fails the history.
func (h *hastyOperator) tryRestore(ctx context.Context, f func() error) {
	err := h.withRestoreLock(ctx, f)
	if plot.IsFinal(err) {
		h.observed.fail(err)
	}
}
