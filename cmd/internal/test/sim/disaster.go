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

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// beginLoss registers that the site lost is about to be lost. Unless at is nil, it reads a last verdict from the instance at, and stores
// what that verdict guarantees.
func (r *run) beginLoss(ctx context.Context, at *instance, lost *site) *loss {
	l := &loss{}
	if !r.attemptPending {
		l.unaffected = slices.DeleteFunc(topics(), func(topic string) bool { return r.homeOf(topic) == lost })
	}
	l.safeUntil = r.copiedUntil
	if at != nil {
		v, err := r.verdictAt(ctx, at)
		l.protectedTxns = v.ZeroLoss.Transactions.Protected
		l.unready = err != nil || v.State != "ready"
		l.protected = v.ZeroLoss.ProtectedTopics()
		if err == nil && v.State == "ready" {
			l.safeUntil, l.statements = copiedUntil(v), v.Text
		}
	}
	l.began = time.Now()
	r.takeSnapshot(l)
	r.lastLoss.Store(new(l.began.Add(stepTimeout)))
	r.losses = append(r.losses, l)
	return l
}

// lose carries out the steps "lose", "sever" and "collapse". It reads a verdict, makes the site in use unavailable right afterwards, and
// fails over.
func (r *run) lose(ctx context.Context, s plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	from, to := r.inUse(), r.other(r.inUse())
	switch {
	case r.onNew && !r.Has("sites"):
		return errNothingToDo // Only a history with two sites loses the new cluster.
	case to.lost:
		return errNothingToDo // No cluster would be left to fail over to.
	case r.awaitsSalvage():
		return errNothingToDo // The operator has not yet restored the records that the previous loss left behind.
	}
	l := r.beginLoss(ctx, to.activeInstance(), from)
	switch s.Verb {
	case "lose":
		r.killSite(ctx, from)
	case "collapse":
		from.lost = true
		from.cluster.Down()
	default:
		r.disconnectSites()
		from.lost = true
		from.unrouted.Store(r.Has("sites"))
	}
	return r.failOver(ctx, l, to)
}

// killSite kills a site's brokers and instances, and cuts the link between the sites.
func (r *run) killSite(ctx context.Context, s *site) {
	r.disconnectSites()
	backoff.Sleep(ctx, 5*time.Millisecond) // lets the brokers carry out the requests that have already arrived
	s.lost = true
	s.cluster.Down()
	for _, i := range s.instances {
		i.kill()
	}
}

// failOver moves the clients to the site to, and stores in l what the switch's report says about the lost records.
func (r *run) failOver(ctx context.Context, l *loss, to *site) error {
	now := time.Now()

	// An operator would not fail over to a broken site, so the site is repaired first.
	backoff.Sleep(ctx, time.Second)
	r.mendSite(to)
	for _, i := range to.instances {
		if err := r.startInstance(i); err != nil {
			return err
		}
	}
	line := "lockstep switch --mirror " + mirrorName + " --json --source-lost"
	if r.Has("sites") {
		backoff.Sleep(ctx, time.Second) // the load balancer removes the lost site's instances meanwhile
		line = "lockstep switch --mirror " + mirrorName + " --json --lost --to " + to.name
	}
	r.bounds.markAbandoned(ctx, r.other(to))
	var rep operator.SwitchReport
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
	l.movedAt = time.Now()
	r.lastLoss.Store(&l.movedAt)
	l.statements += " " + rep.Data
	r.storeZeroLoss(l, rep)
	l.safeUntilByTopic = map[string]time.Time{}
	for _, topic := range topics() {
		untimed := regexp.MustCompile(`For partition [^.]*` + topic + `-[^.]*, it is not known from what time|topic [a-z, ]*` +
			topic + `[a-z, ]* has not followed`)
		if untimed.MatchString(rep.Data + strings.Join(rep.Warnings, "; ")) {
			l.safeUntilByTopic[topic] = l.safeUntil
		}
	}
	if all := regexp.MustCompile(`acknowledged after (.*? UTC)`).FindAllStringSubmatch(rep.Data, -1); all != nil {
		// one match for each wave
		at, err := time.Parse("2006-01-02 15:04:05.000 MST", slices.MinFunc(all, slices.Compare)[1])
		if at.After(l.safeUntil) {
			l.safeUntil = at
		}
		return err
	}
	if strings.Contains(rep.Data, "Nothing is missing") || rep.Data == "" {
		l.safeUntil = now
	}
	return nil
}

// empty brings the old cluster back without its data, and creates a topic on it, as an application would. The operator then runs the switch
// that the verdict suggests. If the verdict suggests none, the operator runs a planned switch to get away from the unhealthy cluster.
func (r *run) empty(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil || r.onNew {
		return cmp.Or(err, errNothingToDo)
	}
	l := r.beginLoss(ctx, r.new.activeInstance(), r.old)
	r.emptied.Store(true)
	for _, i := range r.old.instances {
		i.kill()
	}
	r.bounds.withLock(ctx, func() { r.bounds.emptied = r.old })
	defer r.bounds.withLock(ctx, func() { r.bounds.emptied = nil })
	r.wipeDisks(ctx, r.old)
	if err := errors.Join(r.old.cluster.CreateTopic("fresh", 1, nil), r.mend(ctx, s)); err != nil {
		return err
	}
	backoff.Sleep(ctx, 40*time.Second) // the mirror compares the topics at least twice a minute
	r.bounds.markAbandoned(ctx, r.old)
	err := plot.Poll(ctx, 5*time.Second, func() error {
		v, err := r.verdictAt(ctx, r.new.instances[0])
		if err != nil {
			return err
		}
		r.Logf("the verdict says: %s `%s`", v.Text, v.Command)
		line := r.switchLine()
		if strings.HasPrefix(v.Command, "lockstep switch ") {
			line = v.Command + " --json"
		}
		l.servedEmpty = !strings.Contains(line, "-lost")
		if rep := r.trySwitch(ctx, r.new.instances[0], line); rep.Outcome != "switched" {
			return plot.Faultf("the clients can't be brought to the only copy", "%s\n%s", v.Text, rep.Why)
		}
		return nil
	})
	r.onNew, r.apart = true, nil
	l.movedAt = time.Now()
	r.lastLoss.Store(&l.movedAt)
	return err
}

// mendSite ends the faults of one site's brokers and links. Links to the other site stay as they are.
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

// awaitsSalvage reports whether the last lost cluster may still have diverged records that the operator has not restored.
func (r *run) awaitsSalvage() bool {
	return len(r.losses) > 0 && r.losses[len(r.losses)-1].closedAt.IsZero()
}

// fetchLate carries out the step "late". It appends to the new cluster the records that only the old cluster has after a failover. The
// peer, which mirrors in the opposite direction, may truncate these records first.
func (r *run) fetchLate(ctx context.Context, s plot.Step) error {
	if !r.awaitsSalvage() {
		return errNothingToDo
	}
	if err := r.mend(ctx, s); err != nil {
		return err
	}
	backoff.Sleep(ctx, 4*time.Second)
	r.awaitRetries(ctx)
	// This may fail during a truncation. settle then restores the remaining records.
	_ = r.withRestoreLock(ctx, func() error { return r.appendLate(ctx) })
	return nil
}

// awaitRetries waits until the idempotent producer has finished retrying the records that it sent before the failover. Lockstep can't take
// account of a retry that has not arrived yet.
func (r *run) awaitRetries(ctx context.Context) {
	for !r.emptied.Load() && r.observed.isRetrying(*r.lastLoss.Load()) && backoff.Sleep(ctx, time.Second) {
	}
}

func (r *run) appendLate(ctx context.Context) error {
	at := r.new.instances[0]
	if _, err := r.export(ctx, at, "late"); err != nil {
		return err
	}
	if out := r.operate(ctx, at, "lockstep late append --all"); out.Code != 0 {
		return plot.Faultf("diverged records can't be appended", "%v", out.OneLine())
	}
	return nil
}

// salvage restores the records that only a lost source had, in the way that the guides describe. The installation must be healthy again.
func (r *run) salvage(ctx context.Context) error {
	if !r.awaitsSalvage() {
		return nil
	}
	r.losses[len(r.losses)-1].closedAt = time.Now()
	r.bounds.markSalvaged(ctx)
	r.awaitRetries(ctx)
	return r.restoreDiverged(ctx)
}

// withRestoreLock runs f under the lock that keeps the two operators from restoring records at the same time.
func (r *run) withRestoreLock(ctx context.Context, f func() error) error {
	err := r.restoreLock.Acquire(ctx)
	if err != nil {
		return err
	}
	defer r.restoreLock.Release()
	return f()
}

// restoreDiverged exports the records that only the old cluster has, and appends them to the new cluster.
func (r *run) restoreDiverged(ctx context.Context) error {
	fetch := func() error {
		if !r.mirrorsBack() {
			return r.appendLate(ctx)
		}
		file, err := r.export(ctx, r.old.instances[0], "diverged")
		if err != nil || file == "" {
			return err
		}
		if out := r.operate(ctx, r.new.instances[0], "lockstep diverged import --all --input "+file); out.Code != 0 {
			return plot.Final(plot.Faultf("diverged records can't be imported", "%v", out.OneLine()))
		}
		return nil
	}
	err := plot.Poll(ctx, 10*time.Second, func() error { return r.withRestoreLock(ctx, fetch) })
	backoff.Sleep(ctx, time.Second) // lets the mirror copy the restored records, so that a later loss can't remove them unnoticed
	return err
}

// export runs `late export` or `diverged export`, and checks the exported records. It returns the file's path, or "" if the file has no
// records.
func (r *run) export(ctx context.Context, at *instance, verb string) (file string, _ error) {
	file = filepath.Join(at.dir, fmt.Sprintf("%s-%d.jsonl", verb, time.Now().UnixMilli()))
	if out := r.operate(ctx, at, "lockstep "+verb+" export --all --output "+file); out.Code != 0 {
		return "", plot.Faultf("`"+verb+" export` fails", "%v", out.OneLine())
	}
	text, err := os.ReadFile(file)
	if err != nil || len(text) == 0 {
		return "", err
	}
	r.observed.mu.Lock()
	defer r.observed.mu.Unlock()
	for line := range strings.Lines(string(text)) {
		var record struct {
			Topic string
			Value []byte
		}
		if err := json.Unmarshal([]byte(line), &record); err != nil {
			return "", err
		}
		value := string(record.Value)
		switch w := r.observed.writes[value]; {
		case strings.Contains(record.Topic, "-aside-"): // the step that created this topic checks its records
			continue
		case w == nil || w.outcome == aborted:
			return "", plot.Final(plot.Faultf("an export has a record that nobody has committed", "`%s export` has %q: %v", verb, value, w))
		case r.lastLoss.Load() == nil && !strings.HasPrefix(value, probePrefix):
			return "", plot.Final(plot.Faultf("an export has a record that the cluster in use has", "`%s export` has %v, and no cluster was lost", verb, w))
		}
		r.exported[value] = true
		r.Count(plot.Events, "`"+verb+" export` has a record", 1)
	}
	return file, nil
}
