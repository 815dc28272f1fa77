package sim

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// With the word rash, a second operator watches every instance. That one runs each command the moment that Lockstep suggests it,
// whatever is broken or under way, and goes on as the guides say without reading anything. The audit then finds what that has lost or doubled.

const (
	// hastyPace is the pause between two looks at an instance's verdict.
	hastyPace = 300 * time.Millisecond
	// hastyAgain is how soon a command is run again that is still suggested.
	hastyAgain = 20 * time.Second
)

// hastyOperator is safe for concurrent use.
type hastyOperator struct {
	*run
	ctx     context.Context // of the operator's shift
	working sync.WaitGroup

	mu  sync.Mutex
	ran map[string]time.Time // by site and command
}

// beHasty lets the operator begin, and returns the function that ends the shift.
func (r *run) beHasty(ctx context.Context) (end func()) {
	if !r.Has("rash") {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	h := &hastyOperator{run: r, ctx: ctx, ran: map[string]time.Time{}}
	r.hasty = h
	for _, i := range slices.Concat(r.new.instances, r.old.instances) {
		h.working.Go(func() { h.watch(i) })
	}
	return func() {
		cancel()
		h.working.Wait()
	}
}

func (h *hastyOperator) watch(i *instance) {
	for backoff.Sleep(h.ctx, hastyPace) {
		v, err := h.verdictAt(h.ctx, i)
		if err != nil {
			continue
		}
		said := []string{v.Text, v.Next.Text, "`" + v.Next.Command + "`", "`" + v.Command + "`"}
		for _, t := range v.Troubles {
			said = append(said, t.Cause, t.Remedy, "`"+t.Command+"`")
		}
		h.obey(i, strings.Join(said, "\n"))
	}
}

// hears takes the report of a switch. The migration's next step is to collect stray records from the cluster that the clients have left.
// h may be nil.
func (h *hastyOperator) hears(at *instance, rep report, printed string) {
	if h == nil {
		return
	}
	h.obey(at, printed)
	if rep.Outcome != "switched" {
		return
	}
	for _, i := range h.terminals() {
		h.working.Go(func() { h.collect(i) })
	}
}

// terminals returns an instance for each configuration file.
func (h *hastyOperator) terminals() []*instance {
	if h.Has("sites") || !h.goesBack() {
		return h.new.instances[:1]
	}
	return []*instance{h.new.instances[0], h.old.instances[0]}
}

// isDecision reports whether a command moves clients, starts or forgets an instance, ends a protection or gives records up.
// Lockstep suggests those under a
// condition that only a person can know, as in "if the source is down for its clients too". The history's steps take them.
func isDecision(line string) bool {
	words := strings.Fields(line)
	if slices.Contains(words, "--check") {
		return false
	}
	return slices.Contains([]string{
		"switch", "failover", "lift", "detach", "delete", "serve", "forget",
	}, words[1]) || slices.Contains(words, "--discard-local")
}

// obey runs the commands in a text, all at once.
func (h *hastyOperator) obey(at *instance, text string) {
	for _, m := range regexp.MustCompile("`(lockstep [a-z][^`\n]*)`").FindAllStringSubmatch(text, -1) {
		line := m[1]
		if !isDecision(line) && h.isDue(at, line) {
			h.working.Go(func() { h.carryOut(at, line) })
		}
	}
}

func (h *hastyOperator) isDue(at *instance, line string) bool {
	if !h.Has("sites") {
		line += " at " + at.site.name
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.ran[line]) < hastyAgain {
		return false
	}
	h.ran[line] = time.Now()
	return true
}

// carryOut runs a command, and those that follow from it. It may be refused at this moment, but it must be a command.
func (h *hastyOperator) carryOut(at *instance, line string) {
	ctx, cancel := context.WithTimeout(h.ctx, patience)
	defer cancel()
	if strings.HasPrefix(line, "lockstep ledger move") { // clients wait meanwhile, as in the step
		defer h.weather.step(plot.NewStep("move-ledger"))(false)
	}
	if strings.HasPrefix(line, "lockstep late append") { // the audit learns from an export which records come back at other offsets
		h.withRecords(ctx, func() error {
			_, err := h.export(ctx, at, "late")
			return err
		})
	}
	out := h.operate(ctx, at, line)
	h.Count(plot.Events, "the hasty operator runs a command", 1)
	if out.code == 2 {
		h.journal.fail(plot.Faultf("advice can't be run as printed", "`%s`: %v", line, out))
	}
	h.obey(at, out.stdout+out.stderr)
	switch verb := strings.Fields(line)[1]; verb {
	case "late":
		h.withRecords(ctx, func() error { return h.late(ctx) })
	case "diverged", "failback":
		h.collect(at)
	}
}

// collect exports the diverged records, and imports them wherever that is not refused.
func (h *hastyOperator) collect(at *instance) {
	ctx, cancel := context.WithTimeout(h.ctx, patience)
	defer cancel()
	h.withRecords(ctx, func() error {
		file, err := h.export(ctx, at, "diverged")
		if file == "" {
			return err
		}
		for _, i := range h.terminals() {
			h.operate(ctx, i, "lockstep diverged import --all --input "+file)
		}
		return nil
	})
}

// withRecords runs commands that write records back. They may fail, but what they hand out must be right.
func (h *hastyOperator) withRecords(ctx context.Context, f func() error) {
	err := h.writingBack(ctx, f)
	if plot.IsFinal(err) {
		h.journal.fail(err)
	}
}
