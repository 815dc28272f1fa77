package twin

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// expires reports whether a problem has no remedy, and ends only with time. A write that bypasses the proxy blocks the verdict for five
// minutes.
func expires(t operator.Trouble) bool { return t.Kind == "direct_write" }

func (p *process) verdict(ctx context.Context) (v operator.Verdict, err error) {
	err = p.get(ctx, "/v1/verdict", &v)
	return v, err
}

// problem is a message from Lockstep that the test's simulated operator may act on: a problem in the verdict, or a gate that is not ok. It
// includes the Lockstep process at which the suggested commands must be run.
type problem struct {
	at         *process
	kind, text string
	blocks     bool
}

func (c problem) String() string { return fmt.Sprintf("%s says (%s): %s", c.at.name, c.kind, c.text) }

func (r *run) verdictProblems(ctx context.Context) (all []problem, _ error) {
	for _, p := range []*process{r.processes[first], r.processes[peer]} {
		if !p.wanted {
			continue
		}
		v, err := p.verdict(ctx)
		if err != nil {
			return nil, err
		}
		for _, t := range v.Troubles {
			all = append(all, problem{p, t.Kind, t.Message(), t.Blocks && !expires(t)})
		}
	}
	return all, nil
}

func (r *run) gateProblems(g operator.CheckResult) (all []problem) {
	for _, g := range g.Gates {
		if g.Level != "ok" {
			at := r.processes[first]
			if strings.Contains(g.Remedy, r.processes[peer].addr(adminPort)) {
				at = r.processes[peer]
			}
			all = append(all, problem{at, "gate " + g.Name, g.Message(), g.Level == "no"})
		}
	}
	return slices.DeleteFunc(all, func(c problem) bool { return !c.needsAction() })
}

// deleteAtBrokers is the prefix of a pseudo-command that deletes a topic at the brokers. This is the only advice that Lockstep gives in
// words instead of a command, because it needs Kafka's own tools.
const deleteAtBrokers = "delete at the brokers: "

// commands returns the suggested commands in the problem's text that the simulated operator is willing to run. The operator wants both
// clusters to be the same. So the operator never forces a switch, gives up a source that still responds, or forgets an instance that will
// come back.
func (c problem) commands() (lines []string) {
	for _, line := range operator.SuggestedCommands(c.text) {
		if verb := strings.Fields(line)[1]; verb != "switch" && verb != "forget" {
			lines = append(lines, line)
		}
	}
	if m := regexp.MustCompile(`topic (\w+) has .* delete (?:the destination|cluster \w+)'s topic`).FindStringSubmatch(c.text); m != nil {
		lines = append(lines, deleteAtBrokers+m[1])
	}
	// If a message offers a choice between failing a topic over and following the source, the operator follows the source.
	if !c.blocks || slices.ContainsFunc(lines, func(line string) bool { return !isFailover(line) && !isReadOnly(line) }) {
		lines = slices.DeleteFunc(lines, isFailover)
	}
	return lines
}

// isFailover reports whether a command fails a topic over. The releases call that command "stop".
func isFailover(line string) bool {
	return strings.HasPrefix(line, "lockstep failover ") || strings.HasPrefix(line, "lockstep stop ")
}

// needsAction reports whether a problem blocks a switch or a failover, or suggests a command that changes something.
func (c problem) needsAction() bool {
	return c.blocks || slices.ContainsFunc(c.commands(), func(line string) bool { return !isReadOnly(line) })
}

// isReadOnly reports whether a command only gives information, so that it can't be expected to solve a problem.
func isReadOnly(line string) bool {
	return regexp.MustCompile(`^lockstep (check|describe|status|list|instances|verify|acls|(late|diverged) (list|export))\b`).MatchString(line)
}

// runCommand runs a command line at a process, and writes the result to the history's log.
func (r *run) runCommand(ctx context.Context, p *process, line string) operator.Output {
	out := p.shell(ctx, line)
	r.Count(plot.Commands, strings.Fields(line)[1], 1)
	// Drop the characters that draw tables' borders.
	words := strings.FieldsFunc(out.String(), func(c rune) bool { return unicode.IsSpace(c) || unicode.Is(unicode.So, c) })
	r.Logf("at %s, `%s` has the exit code %d: %.400s", p.name, line, out.Code, strings.Join(words, " "))
	return out
}

// stepOperator is a simulated human operator who runs the commands that Lockstep's messages suggest, to test that the advice works. It
// lasts for one step of a test run, and runs each command at most once.
type stepOperator struct {
	*run
	seen map[string]time.Time // when each command was first printed
	done map[string]bool
}

func (r *run) newOperator() *stepOperator {
	return &stepOperator{r, map[string]time.Time{}, map[string]bool{}}
}

// reactionTime is how long the operator waits before running a suggested command. Many problems go away by themselves in that time.
const reactionTime = time.Second

// followAdvice runs at most one suggested command that the operator has not run yet, exactly as printed. It returns an error that lists the
// problems which need action, or nil if there are none.
func (o *stepOperator) followAdvice(ctx context.Context, problems []problem) error {
	var lasting []string
	var kinds []string
	acted := false
	for _, c := range problems {
		if !c.needsAction() {
			continue
		}
		lasting, kinds = append(lasting, c.String()), append(kinds, c.kind)
		for _, line := range c.commands() {
			key := c.at.name + line
			if o.seen[key].IsZero() {
				o.seen[key] = time.Now()
			}
			pause := reactionTime
			if isFailover(line) {
				// Wait longer, because a failover is the last resort, and Lockstep may still be finding out why a topic is gone.
				pause *= 3
			}
			if acted || o.done[key] || time.Since(o.seen[key]) < pause {
				continue
			}
			o.done[key], acted = true, true
			o.Logf("%v", c)
			if err := o.runAdvice(ctx, c.at, line); err != nil {
				return plot.Final(err)
			}
		}
	}
	if len(lasting) == 0 {
		return nil
	}
	slices.Sort(kinds)
	return plot.Faultf("advice does not end a trouble: "+strings.Join(slices.Compact(kinds), ", "), "%s", strings.Join(lasting, "\n"))
}

func (o *stepOperator) runAdvice(ctx context.Context, p *process, line string) error {
	if topic, ok := strings.CutPrefix(line, deleteAtBrokers); ok {
		o.doAtUnusedCluster(ctx, deleteTopic(topic))
		return nil
	}
	before := o.writableOnBoth(ctx)
	out := o.runCommand(ctx, p, line)
	// A read-only command reports its findings in its exit code. So it has failed only if the code means wrong usage. For verify even that
	// code is no failure, because the code also means that some partitions were not compared.
	failed := out.Code != 0 && !isReadOnly(line)
	if !failed && out.Code == operator.WrongUsage {
		failed = !strings.HasPrefix(line, "lockstep verify")
	}
	if failed && !o.adviceOutdated(ctx, line) {
		// A failback of all topics skips the topics that need the operator's consent. Its output must suggest the command that gives the
		// consent.
		further := slices.DeleteFunc((problem{text: out.Stdout}).commands(), isReadOnly)
		if !strings.HasPrefix(line, "lockstep failback") || !strings.HasSuffix(line, " --all") || len(further) == 0 {
			return plot.Faultf("advice does not work: "+strings.Fields(line)[1], "`%s` has the exit code %d:\n%v", line, out.Code, out)
		}
		for _, line := range further {
			if err := o.runAdvice(ctx, p, line); err != nil {
				return err
			}
		}
	}
	for _, topic := range o.writableOnBoth(ctx) {
		if !slices.Contains(before, topic) {
			return plot.Faultf("advice makes both clusters writable", "after `%s` at %s, both take writes to topic %s", line, p.name, topic)
		}
	}
	return nil
}

// staleAdviceLimit is how long a verdict may still mention a topic that was deleted. It is longer than one metadata refresh.
const staleAdviceLimit = 5 * time.Second

// adviceOutdated reports whether a suggested command has failed only because its topic was deleted in the meantime, which solved the
// problem. Either topics.delete_after has deleted the topic, or an administrator has just deleted a topic that was in the way.
func (o *stepOperator) adviceOutdated(ctx context.Context, line string) bool {
	named := regexp.MustCompile(`^lockstep (?:delete --topic (\w+)|failback (--mirror \w+ )?--topic (\w+) --discard-local)`).FindStringSubmatch(line)
	switch {
	case named == nil:
		return false // The command is neither a delete nor a failback with --discard-local.
	case !o.Has(follow) && named[2] == "":
		// Without topics.delete_after, only an administrator can have deleted the topic. Such a deletion excuses only a failback with
		// --mirror, which is the advice for a topic that is in the way.
		return false
	case !o.wasDeleted(named[1] + named[3]):
		return false
	}
	for began := time.Now(); ; time.Sleep(staleAdviceLimit / 10) {
		now, err := o.verdictProblems(ctx)
		if err == nil && !slices.ContainsFunc(now, func(c problem) bool { return slices.Contains(c.commands(), line) }) {
			break
		}
		if named[2] == "" || time.Since(began) > staleAdviceLimit {
			return false
		}
	}
	o.excuse("advice is refused, because its trouble has just ended")
	return true
}

// wasDeleted reports whether a topic of this name was deleted on the plain cluster, even if a new topic has the name now.
func (r *run) wasDeleted(topic string) bool {
	return slices.ContainsFunc(r.snapshots, func(m timedSnapshot) bool {
		return m.has(topic, 0) && m.topics[topic].id != r.expected().topics[topic].id
	})
}

// writableOnBoth returns the topics that accept writes both through the front and through the Lockstep process that should be mirroring
// them.
func (r *run) writableOnBoth(ctx context.Context) (topics []string) {
	p := r.mirroringProcess()
	if p == nil || r.Has(sites) { // With two sites, every listener passes clients to the same cluster.
		return nil
	}
	front := &client{address: r.processes[first].addr(frontPort), suffix: r.front.suffix}
	other := &client{address: p.addr(proxyPort)}
	defer front.close()
	defer other.close()
	for topic := range r.expected().topics {
		if r.owns(topic) && other.writable(ctx, topic) && front.writable(ctx, topic) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// settle repairs the links and restarts killed processes. It then follows Lockstep's advice until no problem needs action and the copies
// are complete.
func (r *run) settle(ctx context.Context, _ plot.Step) error {
	defer func(w *wave) { r.wave = w }(r.wave)
	if err := r.mend(ctx); err != nil {
		return err
	}
	r.undoFailovers(ctx, false)
	o := r.newOperator()
	for topic, c := range r.unseen {
		r.wave = r.ofTopic(topic)
		// With slow, a process has noticed a topic's change only if the process was started after the change.
		if p := r.mirroringProcess(); r.Has(slow) && (p == nil || p.started.Before(c.at)) {
			continue
		}
		delete(r.unseen, topic)
		if r.Has(sites) { // With two sites only the verdict is checked, and the verdict may be as old as the last metadata refresh.
			backoff.Sleep(ctx, time.Until(c.at.Add(3*metadataRefresh)))
		}
	}
	if err := poll(ctx, func() error {
		problems, err := r.verdictProblems(ctx)
		if err == nil {
			err = o.followAdvice(ctx, problems)
		}
		for _, r.wave = range r.onePerCluster() {
			if p := r.mirroringProcess(); err == nil && p != nil {
				err = r.checkGreen(ctx, p, problems)
			}
		}
		return err
	}); err != nil {
		return err
	}
	r.wave = r.waves[0]
	r.unrepaired, r.touched = r.unrepaired && r.mirroringProcess() == nil, nil
	return r.checkAllWritable(ctx, "green")
}

// checkGreen checks that the verdict of p is ready, and that p has a complete copy of the current wave's cluster.
func (r *run) checkGreen(ctx context.Context, p *process, problems []problem) error {
	v, err := r.verdictOf(ctx, p)
	if err != nil {
		return err
	}
	if v.State != "ready" {
		if !slices.ContainsFunc(v.Troubles, expires) {
			return plot.Faultf("the verdict stays "+v.State, "%s says: %s", p.name, v.Text)
		}
		r.excuse("the verdict is not ready after a write past the proxy")
	}
	onSameCluster := func(w *wave) bool { return w.onNew == r.onNew }
	want := r.filterByWave(r.expected(), onSameCluster)
	if r.Has(sites) {
		r.excuse("no listener shows the copy at two sites, so only a switch or a loss checks it")
		return r.checkAllMirroring(ctx, p, want)
	}
	// If the copy can't be read, the verdict may be about to report a problem that the operator must act on. So the read gets a short
	// timeout.
	brief, cancel := context.WithTimeout(ctx, r.Patience/10)
	defer cancel()
	mirror := &client{address: p.addr(proxyPort)}
	defer mirror.close()
	got, err := mirror.takeSnapshot(brief)
	if err != nil {
		return plot.Faultf("green, but the copy can't be read", "%s does not show %v\nIt says: %s", p.name, err, v.Text)
	}
	c := r.compareWith(r.filterByWave(got, onSameCluster), want)
	c.isCopy, c.unseen = true, r.unseen
	if c.compareAll().kind != "" {
		c.lines = append([]string{fmt.Sprintf("%s says: %s %v", p.name, v.Text, problems)}, c.lines...)
	}
	return c.fault("green")
}

// standbyQuery returns the URL query that selects the cluster which copies from the current wave's cluster. The query is empty if the admin
// API selects that cluster by default.
func (r *run) standbyQuery() string {
	switch {
	case !r.Has(sites) || !r.isSplit():
		return ""
	case r.onNew:
		return "?cluster=old"
	}
	return "?cluster=new"
}

// verdictOf returns the verdict on the copies of the current wave's cluster. If the waves on that cluster have no topics, no verdict
// exists, and verdictOf returns the state "ready".
func (r *run) verdictOf(ctx context.Context, p *process) (v operator.Verdict, err error) {
	if r.isSplit() && len(r.filterByWave(r.expected(), func(w *wave) bool { return w.onNew == r.onNew }).topics) == 0 {
		return operator.Verdict{State: "ready", Troubles: []operator.Trouble{{}}}, nil
	}
	err = p.get(ctx, "/v1/verdict"+r.standbyQuery(), &v)
	return v, err
}

// partitionState is one entry of the admin API's list of mirrored partitions: a partition and its state, such as MIRRORING. The test reads
// it to check that a partition is being mirrored.
type partitionState struct {
	Topic, State string
	Partition    int
}

func (r *run) partitions(ctx context.Context, p *process) ([]partitionState, error) {
	var list struct{ Partitions []partitionState }
	err := p.get(ctx, "/v1/partitions"+r.standbyQuery(), &list)
	return list.Partitions, err
}

func (r *run) isMirroring(ctx context.Context, p *process, topic string, partition int) bool {
	list, _ := r.partitions(ctx, p)
	return slices.Contains(list, partitionState{topic, "MIRRORING", partition})
}

// checkAllMirroring checks that p mirrors each partition that it must have noticed by now.
func (r *run) checkAllMirroring(ctx context.Context, p *process, want snapshot) error {
	list, err := r.partitions(ctx, p)
	if err != nil {
		return err
	}
	for name, t := range want.topics {
		for i := range t.partitions {
			if mustBeMirrored(r.unseen, name, int32(i)) && !slices.Contains(list, partitionState{name, "MIRRORING", i}) {
				return plot.Faultf("green, but a partition is not mirrored", "%s lacks %s-%d: %v", p.name, name, i, list)
			}
		}
	}
	return nil
}
