package twin

import (
	"context"
	"fmt"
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
			all = append(all, complaint{
				p, t.Kind, fmt.Sprintf("%s: %s. `%s` %s", t.Title, t.Cause, t.Command, t.Remedy), t.Blocks && !t.expires(),
			})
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
	r.Logf("at %s, `%s` has the exit code %d: %.400s", p.name, line, out.code, strings.Join(words, " "))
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
			o.Logf("%v", c)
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
	out := o.operate(ctx, p, line)
	// A command that only looks tells what it has found by its exit code. So it has failed only if its usage was wrong.
	// For verify even that code is no failure, because it also means that not all was compared.
	failed := out.code != 0 && !looks(line)
	if !failed && out.code == wrongUsage {
		failed = !strings.HasPrefix(line, "lockstep verify")
	}
	if failed && !o.outdated(ctx, line) {
		// A failback of all topics leaves those that need the operator's consent, and must name the command that gives it.
		further := slices.DeleteFunc((complaint{text: out.stdout}).commands(), looks)
		if !strings.HasPrefix(line, "lockstep failback") || !strings.HasSuffix(line, " --all") || len(further) == 0 {
			return plot.Faultf("advice does not work: "+strings.Fields(line)[1], "`%s` has the exit code %d:\n%v", line, out.code, out)
		}
		for _, line := range further {
			if err := o.obey(ctx, p, line); err != nil {
				return err
			}
		}
	}
	for _, topic := range o.doublyWritable(ctx) {
		if !slices.Contains(before, topic) {
			return plot.Faultf("advice makes both clusters writable", "after `%s` at %s, both take writes to topic %s", line, p.name, topic)
		}
	}
	return nil
}

// staleAdvice is how long a verdict may go on naming a topic that is gone. It outlasts one poll of the metadata.
const staleAdvice = 5 * time.Second

// outdated reports whether a deletion has ended a topic's trouble while the operator typed its command. That is the work of
// topics.delete_after, or of an administrator who has just deleted a topic that was in the way.
func (o *operator) outdated(ctx context.Context, line string) bool {
	named := regexp.MustCompile(`^lockstep (?:delete --topic (\w+)|failback (--mirror \w+ )?--topic (\w+) --discard-local)`).FindStringSubmatch(line)
	switch {
	case named == nil:
		return false // The command is neither a delete nor a failback with --discard-local.
	case !o.Has(follow) && named[2] == "":
		// Without topics.delete_after, only an administrator can have deleted the topic. That excuses only a failback with
		// --mirror, which is the advice for a topic that is in the way.
		return false
	case !o.wasDeleted(named[1] + named[3]):
		return false
	}
	for began := time.Now(); ; time.Sleep(staleAdvice / 10) {
		now, err := o.troubles(ctx)
		if err == nil && !slices.ContainsFunc(now, func(c complaint) bool { return slices.Contains(c.commands(), line) }) {
			break
		}
		if named[2] == "" || time.Since(began) > staleAdvice {
			return false
		}
	}
	o.excuse("advice is refused, because its trouble has just ended")
	return true
}

// wasDeleted reports whether the plain cluster has had a topic of that name which it no longer has.
func (r *run) wasDeleted(topic string) bool {
	return slices.ContainsFunc(r.past, func(m moment) bool { return m.has(topic, 0) && m.topics[topic].id != r.now().topics[topic].id })
}

// doublyWritable returns the topics that take writes both at the front and at the Lockstep that should follow.
func (r *run) doublyWritable(ctx context.Context) (topics []string) {
	p := r.follower()
	if p == nil || r.Has(sites) { // there, every listener shows the same cluster
		return nil
	}
	front := &client{address: r.processes[first].addr(frontPort), suffix: r.front.suffix}
	other := &client{address: p.addr(proxyPort)}
	defer front.close()
	defer other.close()
	for topic := range r.now().topics {
		if r.owns(topic) && other.writable(ctx, topic) && front.writable(ctx, topic) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// settle mends the site, and follows advice until nothing needs attention and the copies are complete.
func (r *run) settle(ctx context.Context, _ plot.Step) error {
	defer func(w *wave) { r.wave = w }(r.wave)
	if err := r.mend(ctx); err != nil {
		return err
	}
	r.undoStops(ctx, false)
	o := r.newOperator()
	for topic, c := range r.unseen {
		r.wave = r.ofTopic(topic)
		// A process looks at the topics when it starts.
		if p := r.follower(); r.Has(slow) && (p == nil || p.started.Before(c.at)) {
			continue
		}
		delete(r.unseen, topic)
		if r.Has(sites) { // only the verdict tells there, and it may be as old as the last look at the topics
			backoff.Sleep(ctx, time.Until(c.at.Add(3*metadataRefresh)))
		}
	}
	if err := poll(ctx, func() error {
		complaints, err := r.troubles(ctx)
		if err == nil {
			err = o.follow(ctx, complaints)
		}
		for _, r.wave = range r.sides() {
			if p := r.follower(); err == nil && p != nil {
				err = r.green(ctx, p, complaints)
			}
		}
		return err
	}); err != nil {
		return err
	}
	r.wave = r.waves[0]
	r.strayed, r.touched = r.strayed && r.follower() == nil, nil
	return r.allWritable(ctx, "green")
}

// green checks that a Lockstep is ready, and that its copy of the present wave's cluster is complete.
func (r *run) green(ctx context.Context, p *process, complaints []complaint) error {
	v, err := r.verdictOf(ctx, p)
	if err != nil {
		return err
	}
	if v.State != "ready" {
		if !slices.ContainsFunc(v.Troubles, trouble.expires) {
			return plot.Faultf("the verdict stays "+v.State, "%s says: %s", p.name, v.Text)
		}
		r.excuse("the verdict is not ready after a write past the proxy")
	}
	beside := func(w *wave) bool { return w.onNew == r.onNew }
	want := r.only(r.now(), beside)
	if r.Has(sites) {
		r.excuse("no listener shows the copy at two sites, so only a switch or a loss checks it")
		return r.copiesAll(ctx, p, want)
	}
	// A copy that can't be read may be a trouble that is yet to be named, so the look must not wait for long.
	brief, cancel := context.WithTimeout(ctx, r.Patience/10)
	defer cancel()
	mirror := &client{address: p.addr(proxyPort)}
	defer mirror.close()
	got, err := mirror.look(brief)
	if err != nil {
		return plot.Faultf("green, but the copy can't be read", "%s does not show %v\nIt says: %s", p.name, err, v.Text)
	}
	c := r.compareWith(r.only(got, beside), want)
	c.copy, c.unseen = true, r.unseen
	if c.all().kind != "" {
		c.lines = append([]string{fmt.Sprintf("%s says: %s %v", p.name, v.Text, complaints)}, c.lines...)
	}
	return c.fault("green")
}

// standby returns the query that asks about the cluster which follows the present wave's.
func (r *run) standby() string {
	switch {
	case !r.Has(sites) || !r.apart():
		return ""
	case r.onNew:
		return "?cluster=old"
	}
	return "?cluster=new"
}

// verdictOf returns the verdict on the present wave's copies. A wave without topics has none, and counts as ready.
func (r *run) verdictOf(ctx context.Context, p *process) (v verdict, err error) {
	if r.apart() && len(r.only(r.now(), func(w *wave) bool { return w.onNew == r.onNew }).topics) == 0 {
		return verdict{State: "ready", Troubles: []trouble{{}}}, nil
	}
	err = p.get(ctx, "/v1/verdict"+r.standby(), &v)
	return v, err
}

type partitionState struct {
	Topic, State string
	Partition    int
}

func (r *run) partitions(ctx context.Context, p *process) ([]partitionState, error) {
	var list struct{ Partitions []partitionState }
	err := p.get(ctx, "/v1/partitions"+r.standby(), &list)
	return list.Partitions, err
}

func (r *run) mirrors(ctx context.Context, p *process, topic string, partition int) bool {
	list, _ := r.partitions(ctx, p)
	return slices.Contains(list, partitionState{topic, "MIRRORING", partition})
}

// copiesAll checks that a Lockstep mirrors each partition that it must have seen.
func (r *run) copiesAll(ctx context.Context, p *process, want view) error {
	list, err := r.partitions(ctx, p)
	if err != nil {
		return err
	}
	for name, t := range want.topics {
		for i := range t.partitions {
			if covers(r.unseen, name, int32(i)) && !slices.Contains(list, partitionState{name, "MIRRORING", i}) {
				return plot.Faultf("green, but a partition is not mirrored", "%s lacks %s-%d: %v", p.name, name, i, list)
			}
		}
	}
	return nil
}
