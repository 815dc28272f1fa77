package sim

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// beforeLoss reads the last verdict before a disaster, unless at is nil.
func (r *run) beforeLoss(ctx context.Context, at *instance, lost *site) *loss {
	l := &loss{}
	if !r.attempted {
		l.spared = slices.DeleteFunc(topics(), func(topic string) bool { return r.homeOf(topic) == lost })
	}
	l.since = r.copied
	if at != nil {
		v, err := r.verdictAt(ctx, at)
		l.protectedTxns = v.ZeroLoss.Transactions.Protected
		l.unready = err != nil || v.State != "ready"
		l.protected = v.ZeroLoss.protected()
		if err == nil && v.State == "ready" {
			l.since, l.said = v.copied(), v.Text
		}
	}
	l.began = time.Now()
	r.trace(l)
	r.lastLoss.Store(new(l.began.Add(patience)))
	r.losses = append(r.losses, l)
	return l
}

// lose takes the site in use away right after a verdict, and fails over.
func (r *run) lose(ctx context.Context, s plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	from, to := r.inUse(), r.other(r.inUse())
	switch {
	case r.onNew && !r.Has("sites"):
		return errIdle // Only a history with two sites loses the new cluster.
	case to.lost:
		return errIdle // No cluster would be left to fail over to.
	case r.unsalvaged():
		return errIdle // The operator has yet to fetch the records that the previous loss has left behind.
	}
	l := r.beforeLoss(ctx, to.awake(), from)
	switch s.Verb {
	case "lose":
		r.darken(ctx, from)
	case "collapse":
		from.lost = true
		from.cluster.Down()
	default:
		r.cutOff()
		from.lost = true
		from.shunned.Store(r.Has("sites"))
	}
	return r.failOver(ctx, l, to)
}

// darken ends a site's brokers and instances, and cuts the link.
func (r *run) darken(ctx context.Context, s *site) {
	r.cutOff()
	backoff.Sleep(ctx, 5*time.Millisecond) // requests that have arrived are carried out
	s.lost = true
	s.cluster.Down()
	for _, i := range s.instances {
		i.kill()
	}
}

// failOver brings the clients to a site, and notes what the report says about their loss.
func (r *run) failOver(ctx context.Context, l *loss, to *site) error {
	now := time.Now()

	// Nobody fails over to a site that doesn't work.
	backoff.Sleep(ctx, time.Second)
	r.mendSite(to)
	for _, i := range to.instances {
		if err := r.start(i); err != nil {
			return err
		}
	}
	line := "lockstep switch --mirror " + mirrorName + " --json --source-lost"
	if r.Has("sites") {
		backoff.Sleep(ctx, time.Second) // the balancer drops the other site's instances
		line = "lockstep switch --mirror " + mirrorName + " --json --lost --to " + to.name
	}
	r.truth.giveUp(ctx, r.other(to))
	var rep report
	if err := plot.Poll(ctx, 2*time.Second, func() error {
		rep = r.trySwitch(ctx, to.instances[0], line)
		if rep.Outcome != "switched" {
			return plot.Faultf("a lost source can't be left", "%s", rep.Why)
		}
		return nil
	}); err != nil {
		return err
	}
	r.onNew, r.apart = to == r.new, nil
	l.left = time.Now()
	r.lastLoss.Store(&l.left)
	l.said += " " + rep.Data
	r.noteAssurance(l, rep)
	l.untimed = map[string]time.Time{}
	for _, topic := range topics() {
		untimed := regexp.MustCompile(`For partition [^.]*` + topic + `-[^.]*, it is not known from what time|topic [a-z, ]*` +
			topic + `[a-z, ]* has not followed`)
		if untimed.MatchString(rep.Data + strings.Join(rep.Warnings, "; ")) {
			l.untimed[topic] = l.since
		}
	}
	if all := regexp.MustCompile(`acknowledged after (.*? UTC)`).FindAllStringSubmatch(rep.Data, -1); all != nil { // one for each wave
		at, err := time.Parse("2006-01-02 15:04:05.000 MST", slices.MinFunc(all, slices.Compare)[1])
		if at.After(l.since) {
			l.since = at
		}
		return err
	}
	if strings.Contains(rep.Data, "Nothing is missing") || rep.Data == "" {
		l.since = now
	}
	return nil
}

// empty brings the old cluster back without its data, and an application makes a topic again. The operator runs the
// verdict's command. If the verdict has none, the operator switches, as one does to get away from a sick cluster.
func (r *run) empty(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil || r.onNew {
		return cmp.Or(err, errIdle)
	}
	l := r.beforeLoss(ctx, r.new.awake(), r.old)
	r.emptied.Store(true)
	for _, i := range r.old.instances {
		i.kill()
	}
	r.truth.change(ctx, func() { r.truth.emptied = r.old })
	defer r.truth.change(ctx, func() { r.truth.emptied = nil })
	r.wipeDisks(ctx, r.old)
	if err := errors.Join(r.old.cluster.CreateTopic("fresh", 1, nil), r.mend(ctx, s)); err != nil {
		return err
	}
	backoff.Sleep(ctx, 40*time.Second) // the mirror compares the topics at least twice a minute
	r.truth.giveUp(ctx, r.old)
	err := plot.Poll(ctx, 5*time.Second, func() error {
		v, err := r.verdictAt(ctx, r.new.instances[0])
		if err != nil {
			return err
		}
		r.Note("the verdict says: %s `%s`", v.Text, v.Command)
		line := r.switchLine()
		if strings.HasPrefix(v.Command, "lockstep switch ") {
			line = v.Command + " --json"
		}
		l.served = !strings.Contains(line, "-lost")
		if rep := r.trySwitch(ctx, r.new.instances[0], line); rep.Outcome != "switched" {
			return plot.Faultf("the clients can't be brought to the only copy", "%s\n%s", v.Text, rep.Why)
		}
		return nil
	})
	r.onNew, r.apart = true, nil
	l.left = time.Now()
	r.lastLoss.Store(&l.left)
	return err
}

// mendSite ends the faults of one site's brokers and links, and leaves the other cut off.
func (r *run) mendSite(at *site) {
	at.cluster.Up()
	for _, s := range r.Steps[:r.step] {
		if s.Verb != "slow" && s.Verb != "cut" && s.Verb != "mute" {
			continue
		}
		if ends := s.Args[:2]; !slices.Contains(ends, r.other(at).name) {
			r.w.Net.SetLink(ends[0], ends[1], simnet.Link{})
			r.w.Net.SetLink(ends[1], ends[0], simnet.Link{})
		}
	}
}

// unsalvaged reports whether the old cluster may have records that the operator has not fetched yet.
func (r *run) unsalvaged() bool { return len(r.losses) > 0 && r.losses[len(r.losses)-1].until.IsZero() }

// fetchLate appends what the old cluster has beyond the failover, unless the peer is quicker and cuts it.
func (r *run) fetchLate(ctx context.Context, s plot.Step) error {
	if !r.unsalvaged() {
		return errIdle
	}
	if err := r.mend(ctx, s); err != nil {
		return err
	}
	backoff.Sleep(ctx, 4*time.Second)
	r.awaitRetries(ctx)
	_ = r.writingBack(ctx, func() error { return r.late(ctx) }) // it may fail beside a cut; settle then fetches the rest
	return nil
}

// awaitRetries waits until the producers have come over. Nobody could know of a retry that has yet to arrive.
func (r *run) awaitRetries(ctx context.Context) {
	for !r.emptied.Load() && r.journal.retries(*r.lastLoss.Load()) && backoff.Sleep(ctx, time.Second) {
	}
}

func (r *run) late(ctx context.Context) error {
	at := r.new.instances[0]
	if _, err := r.export(ctx, at, "late"); err != nil {
		return err
	}
	if out := r.operate(ctx, at, "lockstep late append --all"); out.code != 0 {
		return plot.Faultf("late records can't be appended", "%v", out)
	}
	return nil
}

// salvage brings back the records that only a lost source had, as the guides say. The installation is settled.
func (r *run) salvage(ctx context.Context) error {
	if !r.unsalvaged() {
		return nil
	}
	r.losses[len(r.losses)-1].until = time.Now()
	r.truth.salvaged(ctx)
	r.awaitRetries(ctx)
	return r.fetchBack(ctx)
}

// writingBack lets the operators take turns at the commands that write records back.
func (r *run) writingBack(ctx context.Context, f func() error) error {
	err := r.writeBack.Acquire(ctx)
	if err != nil {
		return err
	}
	defer r.writeBack.Release()
	return f()
}

// fetchBack exports what only the old cluster has, and appends it to the new one.
func (r *run) fetchBack(ctx context.Context) error {
	fetch := func() error {
		if !r.goesBack() {
			return r.late(ctx)
		}
		file, err := r.export(ctx, r.old.instances[0], "diverged")
		if err != nil || file == "" {
			return err
		}
		if out := r.operate(ctx, r.new.instances[0], "lockstep diverged import --all --input "+file); out.code != 0 {
			return plot.Final(plot.Faultf("cut records can't be imported", "%v", out))
		}
		return nil
	}
	err := plot.Poll(ctx, 10*time.Second, func() error { return r.writingBack(ctx, fetch) })
	backoff.Sleep(ctx, time.Second) // so that no later loss takes these copies with it unnoticed
	return err
}

// export runs `late export` or `diverged export`, and returns the file, or "" if it has no records.
func (r *run) export(ctx context.Context, at *instance, verb string) (file string, _ error) {
	file = filepath.Join(at.dir, fmt.Sprintf("%s-%d.jsonl", verb, time.Now().UnixMilli()))
	if out := r.operate(ctx, at, "lockstep "+verb+" export --all --output "+file); out.code != 0 {
		return "", plot.Faultf("`"+verb+" export` fails", "%v", out)
	}
	text, err := os.ReadFile(file)
	if err != nil || len(text) == 0 {
		return "", err
	}
	r.journal.mu.Lock()
	defer r.journal.mu.Unlock()
	for line := range strings.Lines(string(text)) {
		var record struct {
			Topic string
			Value []byte
		}
		if err := json.Unmarshal([]byte(line), &record); err != nil {
			return "", err
		}
		value := string(record.Value)
		switch w := r.journal.writes[value]; {
		case strings.Contains(record.Topic, "-aside-"): // the step that has made the topic judges it
			continue
		case w == nil || w.fate == aborted:
			return "", plot.Final(plot.Faultf("an export has a record that nobody has committed", "`%s export` has %q: %v", verb, value, w))
		case r.lastLoss.Load() == nil && !strings.HasPrefix(value, strayPrefix):
			return "", plot.Final(plot.Faultf("an export has a record that the cluster in use has", "`%s export` has %v, and no cluster was lost", verb, w))
		}
		r.exported[value] = true
		r.Count(plot.Events, "`"+verb+" export` has a record", 1)
	}
	return file, nil
}
