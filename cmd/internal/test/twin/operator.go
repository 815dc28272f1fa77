package twin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// These types have the parts of Lockstep's JSON that an operator reads. They are not Lockstep's own, so that a change
// of its types can't change what is checked.
type (
	verdict struct {
		At                time.Time
		State, Text       string
		LossSeconds       float64 `json:"loss_seconds"`
		GroupsBackSeconds float64 `json:"groups_back_seconds"`
		Troubles          []trouble
	}
	trouble struct {
		Kind, Title, Cause, Remedy, Command string
		Blocks                              bool
		Where                               []string
	}
	gate  struct{ Name, Level, Text, Remedy string }
	gates struct {
		Ready bool
		Gates []gate
	}
	report struct {
		State, Outcome, Why, Data string
		Warnings                  []string
		Check                     gates
	}
)

// expires reports whether only time ends a trouble. A write past the proxy blocks the verdict for five minutes.
func (t trouble) expires() bool { return t.Kind == "direct_write" }

func (p *process) verdict(ctx context.Context) (v verdict, err error) {
	err = p.get(ctx, "/v1/verdict", &v)
	return v, err
}

// complaint is a trouble, or a gate that is not ok, with the Lockstep at which its commands are to be run.
type complaint struct {
	at         *process
	kind, text string
	blocks     bool
}

func (c complaint) String() string { return fmt.Sprintf("%s says (%s): %s", c.at.name, c.kind, c.text) }

func (r *run) troubles(ctx context.Context) (all []complaint, _ error) {
	for _, p := range []*process{r.processes[first], r.processes[peer]} {
		if !p.wanted {
			continue
		}
		v, err := p.verdict(ctx)
		if err != nil {
			return nil, err
		}
		for _, t := range v.Troubles {
			all = append(all, complaint{p, t.Kind, fmt.Sprintf("%s: %s. `%s` %s", t.Title, t.Cause, t.Command, t.Remedy), t.Blocks && !t.expires()})
		}
	}
	return all, nil
}

func (r *run) objections(g gates) (all []complaint) {
	for _, g := range g.Gates {
		if g.Level != "ok" {
			at := r.processes[first]
			if strings.Contains(g.Remedy, r.processes[peer].addr(adminPort)) {
				at = r.processes[peer]
			}
			all = append(all, complaint{at, "gate " + g.Name, g.Text + ". " + g.Remedy, g.Level == "no"})
		}
	}
	return slices.DeleteFunc(all, func(c complaint) bool { return !c.matters() })
}

// deleteAtBrokers begins the one piece of advice that is given in words, because it needs Kafka's own tools.
const deleteAtBrokers = "delete at the brokers: "

// commands returns those in a message that the operator is willing to run. This one wants both clusters to be the
// same, and so never forces a switch, gives up a source that answers, or forgets an instance that will be back.
func (c complaint) commands() (lines []string) {
	for _, m := range regexp.MustCompile("`(lockstep [^`]+)`").FindAllStringSubmatch(c.text, -1) {
		if verb := strings.Fields(m[1])[1]; verb != "switch" && verb != "forget" {
			lines = append(lines, m[1])
		}
	}
	if m := regexp.MustCompile(`topic (\w+) has .* delete (?:the destination|cluster \w+)'s topic`).FindStringSubmatch(c.text); m != nil {
		lines = append(lines, deleteAtBrokers+m[1])
	}
	// Where a message offers to keep a topic or to follow the source, the operator follows.
	if !c.blocks || slices.ContainsFunc(lines, func(line string) bool { return !keeps(line) && !looks(line) }) {
		lines = slices.DeleteFunc(lines, keeps)
	}
	return lines
}

// keeps reports whether a command ends a topic's mirroring. The releases say stop.
func keeps(line string) bool {
	return strings.HasPrefix(line, "lockstep failover ") || strings.HasPrefix(line, "lockstep stop ")
}

// matters reports whether a complaint blocks, or offers a cure.
func (c complaint) matters() bool {
	return c.blocks || slices.ContainsFunc(c.commands(), func(line string) bool { return !looks(line) })
}

// looks reports whether a command only gives information, so that it can't be expected to end a trouble.
func looks(line string) bool {
	return regexp.MustCompile(`^lockstep (check|describe|status|list|instances|verify|acls|(late|diverged) (list|export))\b`).MatchString(line)
}

// operate runs a command and notes it.
func (r *run) operate(ctx context.Context, p *process, line string) output {
	out := p.shell(ctx, line)
	r.Count(plot.Commands, strings.Fields(line)[1], 1)
	words := strings.FieldsFunc(out.String(), func(c rune) bool { return unicode.IsSpace(c) || unicode.Is(unicode.So, c) }) // without tables' borders
	r.Note("at %s, `%s` has the exit code %d: %.400s", p.name, line, out.code, strings.Join(words, " "))
	return out
}

// operator follows advice during one step.
type operator struct {
	*run
	seen map[string]time.Time // when each command was first printed
	done map[string]bool
}

func (r *run) newOperator() *operator {
	return &operator{r, map[string]time.Time{}, map[string]bool{}}
}

// hesitation is how long the operator reads a message before acting on it. Many troubles pass by themselves.
const hesitation = time.Second

// follow runs, as printed, one command that it has not run yet. It returns an error that describes the complaints
// which block or have a cure, or nil if there are none.
func (o *operator) follow(ctx context.Context, complaints []complaint) error {
	var lasting []string
	var kinds []string
	acted := false
	for _, c := range complaints {
		if !c.matters() {
			continue
		}
		lasting, kinds = append(lasting, c.String()), append(kinds, c.kind)
		for _, line := range c.commands() {
			key := c.at.name + line
			if o.seen[key].IsZero() {
				o.seen[key] = time.Now()
			}
			pause := hesitation
			if keeps(line) { // the last resort, and Lockstep may still be finding out why a topic is gone
				pause *= 3
			}
			if acted || o.done[key] || time.Since(o.seen[key]) < pause {
				continue
			}
			o.done[key], acted = true, true
			o.Note("%v", c)
			if err := o.obey(ctx, c.at, line); err != nil {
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

func (o *operator) obey(ctx context.Context, p *process, line string) error {
	if topic, ok := strings.CutPrefix(line, deleteAtBrokers); ok {
		o.stray(ctx, deleteTopic(topic))
		return nil
	}
	before := o.doublyWritable(ctx)
	const wrongUsage = 2
	if out := o.operate(ctx, p, line); out.code == wrongUsage && !strings.HasPrefix(line, "lockstep verify") && !o.outdated(ctx, line) {
		return plot.Faultf("advice can't be run as printed", "`%s`:\n%v", line, out)
	}
	for _, topic := range o.doublyWritable(ctx) {
		if !slices.Contains(before, topic) {
			return plot.Faultf("advice makes both clusters writable", "after `%s` at %s, both take writes to topic %s", line, p.name, topic)
		}
	}
	return nil
}

// outdated reports whether a deleted topic's trouble has ended by itself while the operator typed its command.
func (o *operator) outdated(ctx context.Context, line string) bool {
	if !strings.HasPrefix(line, "lockstep delete ") {
		return false
	}
	now, err := o.troubles(ctx)
	if err != nil || slices.ContainsFunc(now, func(c complaint) bool { return slices.Contains(c.commands(), line) }) {
		return false
	}
	o.excuse("advice is refused, because its trouble has just ended")
	return true
}

// doublyWritable returns the topics that take writes both at the front and at the Lockstep that should follow.
func (r *run) doublyWritable(ctx context.Context) (topics []string) {
	p := r.follower()
	if p == nil || r.Has(sites) { // there, every listener shows the same cluster
		return nil
	}
	front, other := &client{address: r.processes[first].addr(frontPort)}, &client{address: p.addr(proxyPort)}
	defer front.close()
	defer other.close()
	for topic := range r.now().topics {
		if other.writable(ctx, topic) && front.writable(ctx, topic) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// settle mends the site, and follows advice until nothing needs attention and the copy is complete.
func (r *run) settle(ctx context.Context, _ plot.Step) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	r.undoStops(ctx, false)
	o, p := r.newOperator(), r.follower()
	mirror := &client{}
	defer mirror.close()
	// A process looks at the topics when it starts.
	maps.DeleteFunc(r.unseen, func(_ string, c change) bool { return !r.Has(slow) || p != nil && !p.started.Before(c.at) })
	if r.Has(sites) { // only the verdict tells there, and it may be as old as the last look at the topics
		backoff.Sleep(ctx, 3*metadataRefresh)
	}
	err := poll(ctx, func() error {
		complaints, err := r.troubles(ctx)
		if err != nil {
			return err
		}
		if err := o.follow(ctx, complaints); err != nil || p == nil {
			return err
		}
		v, err := p.verdict(ctx)
		if err != nil {
			return err
		}
		if v.State != "ready" {
			if !slices.ContainsFunc(v.Troubles, trouble.expires) {
				return plot.Faultf("the verdict stays "+v.State, "%s says: %s", p.name, v.Text)
			}
			r.excuse("the verdict is not ready after a write past the proxy")
		}
		if r.Has(sites) {
			r.excuse("no listener shows the copy at two sites, so only a switch or a loss checks it")
			return r.copiesAll(ctx, p)
		}
		// A copy that can't be read may be a trouble that is yet to be named, so the look must not wait for long.
		brief, cancel := context.WithTimeout(ctx, r.Patience/10)
		defer cancel()
		mirror.moveTo(p.addr(proxyPort))
		got, err := mirror.look(brief)
		if err != nil {
			return plot.Faultf("green, but the copy can't be read", "%s does not show %v\nIt says: %s", p.name, err, v.Text)
		}
		c := r.compare(got)
		c.copy, c.unseen = true, r.unseen
		if c.all().kind != "" {
			c.lines = append([]string{fmt.Sprintf("%s says: %s %v", p.name, v.Text, complaints)}, c.lines...)
		}
		return c.fault("green")
	})
	r.strayed = r.strayed && p == nil
	return err
}

// copiesAll checks that a Lockstep mirrors each partition that it must have seen.
func (r *run) copiesAll(ctx context.Context, p *process) error {
	type partition struct {
		Topic, State string
		Partition    int
	}
	var list struct{ Partitions []partition }
	if err := p.get(ctx, "/v1/partitions", &list); err != nil {
		return err
	}
	for name, t := range r.now().topics {
		for i := range t.partitions {
			if covers(r.unseen, name, int32(i)) && !slices.Contains(list.Partitions, partition{name, "MIRRORING", i}) {
				return plot.Faultf("green, but a partition is not mirrored", "%s lacks %s-%d: %v", p.name, name, i, list.Partitions)
			}
		}
	}
	return nil
}

func (r *run) switchLine() string {
	line := fmt.Sprintf("lockstep switch --mirror %s --max-pause %v --json", mirrorName, min(r.Patience/2, 10*time.Minute))
	switch {
	case r.Has(sites) && r.onNew:
		line += " --to old"
	case r.Has(sites):
		line += " --to new"
	case r.onNew:
		line += " --back"
	}
	return line
}

// insist repeats a switch or its check, and follows the advice of the gates and the verdicts until it works.
func (r *run) insist(ctx context.Context, what string, try func() (ok bool, g gates, why string)) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	r.undoStops(ctx, true)
	o, pauses := r.newOperator(), backoff.New(hesitation/4, 2*hesitation)
	return poll(ctx, func() error {
		ok, g, why := try()
		if ok {
			return nil
		}
		if strings.Contains(why, "(--max-pause)") {
			return plot.Final(plot.Faultf("a switch hangs behind its fence", "%s", why))
		}
		objections := r.objections(g)
		if len(objections) == 0 {
			objections = []complaint{{r.processes[first], "the attempt", why, true}}
			if r.onNew {
				objections[0].at = r.processes[peer]
			}
		}
		troubles, err := r.troubles(ctx)
		if err != nil {
			return err
		}
		err = o.follow(ctx, append(troubles, objections...))
		if f, ok := errors.AsType[*plot.FaultError](err); ok {
			f.Kind = what + " stays refused by " + objections[0].kind
		}
		pauses.Sleep(ctx) // each try costs far more than a look
		return err
	})
}

func (r *run) check(ctx context.Context, s plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.idle(s)
	}
	return r.insist(ctx, "the check", func() (bool, gates, string) {
		var g gates
		out := r.processes[first].shell(ctx, r.switchLine()+" --check")
		return json.Unmarshal([]byte(out.stdout), &g) == nil && g.Ready && len(r.objections(g)) == 0, g, out.String()
	})
}

// trySwitch runs a switch. If that prints no report, the one returned has the output as its reason.
func (r *run) trySwitch(ctx context.Context, line string) (rep report) {
	out := r.processes[first].shell(ctx, line)
	if json.Unmarshal([]byte(out.stdout), &rep) != nil {
		rep.Why = out.String()
	}
	r.Note("%s: %s%s %s", rep.Outcome, rep.Why, rep.Data, strings.Join(rep.Warnings, "; "))
	return rep
}

// switchOver moves the clients to the other cluster.
func (r *run) switchOver(ctx context.Context, _ plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.backAlone(ctx)
	}
	var rep report
	if err := r.insist(ctx, "the switch", func() (bool, gates, string) {
		rep = r.trySwitch(ctx, r.switchLine())
		return rep.Outcome == "switched", rep.Check, rep.Why
	}); err != nil {
		return err
	}
	return r.arrived(ctx, rep)
}

// moved notes that the clients are on the other cluster.
func (r *run) moved() {
	r.onNew, r.switched = !r.onNew, true
	if r.onNew {
		r.Count(plot.Events, "the clients move to the new cluster", 1)
	} else {
		r.Count(plot.Events, "the clients move back", 1)
	}
	r.strays = strays{late: map[string][]string{}}
	for topic := range r.now().topics {
		r.late[topic] = []string{}
	}
	clear(r.unseen)
	clear(r.stopped)
	clear(r.deleted)
}

// arrived checks the front at the first moment after a switch.
func (r *run) arrived(ctx context.Context, rep report) error {
	when := "after a switch"
	if r.onNew {
		when = "after a switch back"
	}
	deleted, rivals := maps.Clone(r.deleted), len(r.commits) > 0
	r.moved()
	// A switch doesn't take back what somebody has committed on the other cluster. It names the command that does.
	for _, line := range (complaint{text: strings.Join(rep.Warnings, " ")}).commands() {
		if rivals && strings.HasPrefix(line, "lockstep groups ") {
			r.excuse("a group that was moved ahead stays ahead")
			if err := r.newOperator().obey(ctx, r.processes[first], line); err != nil {
				return err
			}
		}
	}
	if err := r.dropKept(ctx, when, rep, deleted); err != nil {
		return err
	}
	return r.same(ctx, when)
}

// dropKept deletes the topics that a switch has brought back, provided that it was allowed to and has said so. If such
// a topic has taken the place of a newer one, that one is deleted too: on the plain cluster, and where it stayed behind.
func (r *run) dropKept(ctx context.Context, when string, rep report, deleted map[string]bool) error {
	if len(deleted) == 0 {
		return nil
	}
	got, err := r.lookAtFront(ctx, when)
	if err != nil {
		return err
	}
	said := strings.Join(rep.Warnings, " ")
	for _, g := range rep.Check.Gates {
		if g.Level != "ok" {
			said += g.Text
		}
	}
	for topic := range deleted {
		if !got.has(topic, 0) || !strings.Contains(said, topic) {
			continue
		}
		if c := r.compare(got); r.now().has(topic, 0) {
			if c.topic(topic); c.kind != "" && strings.Contains(rep.Data, "Nothing is missing") {
				return plot.Faultf(when+": nothing is said to be missing", "%s\n%s", rep.Data, strings.Join(c.lines, "\n"))
			}
			if err := deleteTopic(topic)(ctx, r.plain); err != nil {
				return err
			}
			r.stray(ctx, deleteTopic(topic))
		}
		r.Note("the switch has named topic %s, so it is deleted again", topic)
		r.excuse("a deleted topic is back after a switch")
		r.changed(topic, 0)
		r.deleted[topic] = true
		delete(r.late, topic)
		if err := deleteTopic(topic)(ctx, r.front); err != nil {
			return plot.Faultf("a kept topic can't be deleted", "deleting %s ends with %s", topic, outcome(err))
		}
	}
	if slices.ContainsFunc(slices.Collect(maps.Keys(deleted)), func(topic string) bool { return r.deleted[topic] }) {
		return r.converge(ctx, when)
	}
	return nil
}
