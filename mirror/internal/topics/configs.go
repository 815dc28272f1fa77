package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// [topicrules.Facts] decides a topic's configs. This file applies that at each sync, and once more at a planned
// stop. configs_restore.go applies it after a failover.

// configFit is what a sync has done about a topic's configs.
type configFit struct {
	at     time.Time          // when it began to give the topic mirroring's configs; zero if it did not
	source topicrules.Configs // those of the source on which they rest

	found, altered map[string]string // Lockstep's values that were in force, and those that it set
	undone         time.Time         // when somebody had last taken back such a value
	undoneWhat     string
}

const (
	// UndoneLife outlasts several rounds of an operator such as Strimzi's, which come every two minutes.
	UndoneLife = 10 * time.Minute
	// SpreadTime is how long a broker may take to hear of a changed config.
	SpreadTime = 5 * time.Second
)

// contested reports whether somebody has lately taken back configs that Lockstep had set.
func (f configFit) contested() bool { return time.Since(f.undone) < UndoneLife }

// lastFit returns what the newest finished sync has done about a topic's configs.
func (s *Syncer) lastFit(topic string) configFit {
	if t := s.State().Topics[topic]; t != nil {
		return t.fit
	}
	return configFit{}
}

// fitTopic creates or grows the destination's topic, and gives it the configs for mirroring. have is nil if it does not
// exist.
func (s *Syncer) fitTopic(ctx context.Context, t *Topic, have *kadm.TopicDetail, known topicrules.Configs, began bool) error {
	name := t.Source.Topic
	src := t.Configs
	view := s.local.View
	last := s.lastFit(name)
	t.fit = configFit{undone: last.undone, undoneWhat: last.undoneWhat}
	fit := t.fit
	fit.at = time.Now()
	fit.source = topicrules.Relevant(src)
	facts := topicrules.Facts{
		Source: src, Rules: s.o.Rules,
		Destination: topicrules.Destination{Defaults: known, Set: view.TopicConfigs(name)},
		Replicas:    topicrules.Replicas{Source: topicadmin.Replicas(t.Source.Partitions), Chosen: s.o.Replicas > 0},
	}
	var note *confignote.Topic
	if began { // otherwise the ledger remembers an earlier topic of this name
		note, _ = confignote.TopicNote.Get(view, name) // one that can't be read is written anew, from the source
	}
	if s.outdated(ctx, name, note, src) {
		s.Soon()
		if t.Dest == nil {
			return ErrPending
		}
		return nil
	}

	plan := func(now topicrules.Configs, replicas int) (_ topicrules.Plan, err error) {
		if now != nil && s.Rested(name) { // it was stopped meanwhile, and may have its source's configs already
			fit.at = time.Time{}
			return topicrules.Plan{}, nil
		}
		facts.Topic = now
		facts.Replicas.Here = replicas
		facts.Held = holdsCleaner(view, name)
		// A topic that exists may have been created a moment ago, by this instance or another, and not count as begun yet.
		var stored map[string]string
		if now != nil {
			stored = view.TopicConfigs(name)
		}
		facts.Set = stored
		if note == nil || note.Restored {
			facts.Set = s.ownAtStart(name, now, stored, note)
		}
		facts.Room, err = s.roomForDead(ctx, name, len(t.Source.Partitions), src, now)
		if err != nil {
			return topicrules.Plan{}, err
		}
		facts.Filling = s.filling(name)
		if facts.ForFill() && !facts.Filling {
			s.Soon() // for the retention
		}
		p := facts.Plan()
		fit.compare(last, now, p, note != nil && !note.Restored)
		// The ledger knows what is about to be set, and what a failover must restore, before the topic changes.
		if now == nil || !maps.Equal(p.Set, stored) {
			if err := s.local.Writer.PutTopicConfigs(ctx, name, p.Set); err != nil {
				return p, err
			}
		}
		if note == nil || note.Restored || !maps.Equal(topicrules.Join(note.Own, note.Inherited), fit.source) {
			note = &confignote.Topic{}
			note.Own, note.Inherited = fit.source.Split()
			return p, s.local.Writer.PutNotes(ctx, confignote.TopicNote.New(name, *note))
		}
		return p, nil
	}

	d, err := s.fulfil(ctx, topicadmin.Wish{
		Topic: name, Partitions: len(t.Source.Partitions), Replicas: facts.Replicas.Source, Plan: plan, Optional: facts.Optional(),
	}, have)
	if err != nil {
		return err
	}
	if !fit.at.IsZero() {
		refused := slices.DeleteFunc(sortedKeys(d.Refused), func(k string) bool { return slices.Contains(facts.Implied(), k) })
		if err := s.noteRefused(ctx, name, note, refused); err != nil {
			return err
		}
	}
	if len(d.Refused) > 0 {
		fit.altered = nil
	}

	t.fit = fit
	t.Dest = &Copy{
		ID: d.ID, Configs: d.Configs, Compacted: src.Compacted(),
		KeepsTombs: time.Duration(src.Int("delete.retention.ms")) * time.Millisecond,
	}
	facts.Replicas.Here = topicadmin.Replicas(d.Partitions)
	t.raised = topicrules.Raised(src, s.o.Rules.Filter)
	t.warnings = append(append(topicrules.Excluded(src, d.Configs, s.o.Rules.Filter), slices.Sorted(maps.Values(d.Refused))...),
		facts.Weaker()...)
	t.warnings = slices.Concat(t.warnings, facts.Untiered(), s.lacksKeys(t))
	if fit.contested() {
		t.warnings = append(t.warnings,
			"somebody keeps taking back configs that Lockstep has set on the destination ("+
				fit.undoneWhat+"), and Lockstep sets them again. "+
				"Until it has, the brokers may delete or refuse records. A manager of topics, such as Strimzi's Topic Operator, does that: "+
				"have it leave the topic alone while it is mirrored, in Strimzi by the KafkaTopic's annotation strimzi.io/managed: \"false\"")
	}
	return nil
}

// noteRefused leaves the keys that don't follow the source for a failover's report, because a sync's warnings end with the mirroring.
func (s *Syncer) noteRefused(ctx context.Context, topic string, note *confignote.Topic, keys []string) error {
	var texts []string
	for _, k := range keys {
		texts = append(texts, fmt.Sprintf("topic %s differs from its source in %s, because the destination refuses the change", topic, k))
	}
	if slices.Equal(note.Refused, texts) || s.Rested(topic) {
		return nil
	}
	note.Refused = texts
	return s.local.Writer.PutNotes(ctx, confignote.TopicNote.New(topic, *note))
}

// filling reports whether a partition of a topic has the empty records of its fill to delete, or is about to. A compacted topic needs
// delete in its policy for that. Only the ledger's first entry about a fill shows that the topic is filled at all, because a destination
// may not allow that.
func (s *Syncer) filling(topic string) bool {
	view := s.local.View
	var noted, due bool
	view.EachOf(topic, func(p *ledger.Partition) {
		f := view.Fill(topic, p.Partition)
		noted = noted || f != nil
		due = due || s.fillDue(p, f)
	})
	return noted && due
}

// fillDue is that question for one partition. f is the ledger's entry about its fill, or nil.
func (s *Syncer) fillDue(p *ledger.Partition, f *ledger.Fill) bool {
	neverMirrored := p.Record != nil && p.Log.Open() == nil
	if neverMirrored && (s.o.Rules.Fills || f != nil) {
		return true // Its fill is to come, because the mirror fills new partitions, or it has begun.
	}
	// A broker's crash can move the log start back, and the empty records must then be deleted again (H29).
	return f != nil && f.Reached == ledger.FillerAwaitsDeletion
}

// outdated reports whether a look has configs that the source has changed since. Another instance may have applied the
// change already, and a slow sync must not undo that just before a failover.
func (s *Syncer) outdated(ctx context.Context, topic string, note *confignote.Topic, src topicrules.Configs) bool {
	own, _ := src.Split()
	if note == nil || maps.Equal(note.Own, own) {
		return false
	}
	fresh, err := topicadmin.Configs(ctx, s.src, topic)
	now, _ := fresh[topic].Split()
	return err == nil && !maps.Equal(now, own)
}

// ownAtStart returns the values that count as Lockstep's on a topic that begins to be mirrored.
func (s *Syncer) ownAtStart(topic string, have topicrules.Configs, stored map[string]string, note *confignote.Topic) map[string]string {
	set := map[string]string{}
	maps.Copy(set, stored)
	if note != nil {
		maps.Copy(set, note.Set)
	}
	theirs, _ := s.theirs.Followed()
	if theirs != nil {
		if p := theirs.Partition(topic, 0); p != nil && p.Record != nil && p.Record.SourceCluster == s.local.Instance.ClusterID() {
			maps.Copy(set, topicrules.Returned(have, theirs.TopicConfigs(topic), s.o.Rules.Filter))
		}
	}
	return set
}

// compare finds out whether somebody else has taken back configs that Lockstep had set, so that the operator can be warned. last is from
// the previous sync, now has the topic's present configs, and p the changes that are planned. unbroken says that the topic has been
// mirrored ever since, so that no failover has restored its configs.
func (f *configFit) compare(last configFit, now topicrules.Configs, p topicrules.Plan, unbroken bool) {
	f.found = maps.Clone(p.Set)
	f.altered = p.Alter
	maps.DeleteFunc(f.found, func(k, v string) bool { return now[k].Value != v })
	var gone []string
	for _, k := range sortedKeys(p.Alter) {
		was, ok := last.found[k]
		if !ok && time.Since(last.at) > SpreadTime {
			was, ok = last.altered[k]
		}
		setAgain := ok && unbroken && was == p.Alter[k] // The plan sets a value that the topic had after the last sync.
		if setAgain && now[k].Value != was {
			// The value is gone, so somebody has taken it back. The plan alone doesn't show that, because during a fill it also repeats
			// values that are in force.
			gone = append(gone, fmt.Sprintf("%s=%s", k, was))
		}
	}
	if len(gone) > 0 {
		f.undone = time.Now()
		f.undoneWhat = strings.Join(gone, ", ")
	}
}

// GuardEvery is how often the configs of a contested topic are looked at.
const GuardEvery = time.Second

// guardConfigs has contested configs set again at once, so that the brokers' retention and cleaner seldom meet them
// missing.
func (s *Syncer) guardConfigs(ctx context.Context) {
	tick := time.NewTicker(GuardEvery)
	defer tick.Stop()
	for {
		if !turn.Wait(ctx, tick.C) {
			return
		}
		fits := map[string]configFit{}
		for name, t := range s.State().Topics {
			if t.fit.contested() && !t.fit.at.IsZero() {
				fits[name] = t.fit
			}
		}
		now, _ := topicadmin.Configs(ctx, s.dst, sortedKeys(fits)...) // the sync reports errors
		for name, have := range now {
			// Values that were just set need another sync too, which can then tell when they go again.
			if f := fits[name]; len(f.altered) > 0 || !(topicrules.Plan{Alter: f.found}).Done(have) {
				s.Soon()
			}
		}
	}
}

// Contested reports whether somebody has lately taken back configs that Lockstep had set on a topic.
func (s *Syncer) Contested(topic string) bool { return s.lastFit(topic).contested() }

// Unfit says what a topic waits for, unless a sync has given it the configs for mirroring after since.
func (s *Syncer) Unfit(topic string, since time.Time) []string {
	if s.lastFit(topic).at.After(since) {
		return nil
	}
	why := "the topic to get the configs that mirroring needs"
	asked, _, err := s.rounds.Newest()
	if asked.Before(since) {
		s.unfit.Store(topic, since)
		s.refits.Wake()
		return []string{why}
	}

	// A sync has begun since then. If it has failed, it tries again by itself.
	err = cmp.Or(err, s.Err(topic))
	if err != nil {
		why += ": " + err.Error()
	}
	return []string{why}
}

// warnOfConfigs publishes a sync's warnings about configs, and logs the new ones.
func (s *Syncer) warnOfConfigs(old, next map[string]*Topic) {
	all := map[string][]string{}
	for name, t := range next {
		var before Topic
		if old[name] != nil {
			before = *old[name]
		}
		if t.raised != "" && t.raised != before.raised {
			s.log.Info("a topic config is adjusted for the destination", "topic", name, "detail", t.raised)
		}
		for _, text := range t.warnings {
			all[name] = append(all[name], text)
			if !slices.Contains(before.warnings, text) {
				s.log.Warn("a topic config does not follow the source", "topic", name, "detail", text)
			}
		}
	}
	s.host.Warn(all)
}

// Follows reports whether a topic's configs are meant to follow the source. A topic that can't be mirrored for another
// reason is reported for that.
func (s *Syncer) Follows(topic string) bool {
	if !s.o.Filter.Match(topic) || s.Rested(topic) {
		return false
	}
	switch Reason(s.Err(topic)) {
	case "sync", "alter_configs", "describe_configs":
		return true
	}
	return false
}

// CarryConfigs syncs the topics if the source has changed the configs of any. missed says why some may still differ.
func (s *Syncer) CarryConfigs(ctx context.Context, topics []string) (synced bool, missed map[string]string) {
	began := time.Now()
	now, err := topicadmin.Configs(ctx, s.src, topics...)
	missed = map[string]string{}
	var differ []string
	for _, topic := range topics {
		switch note, _ := confignote.TopicNote.Get(s.local.View, topic); { // the sync replaces one that can't be read
		case now == nil:
			missed[topic] = "the source did not tell them: " + err.Error()
		case now[topic] == nil && errors.Is(err, kerr.UnknownTopicOrPartition) && !errors.Is(err, kerr.TopicAuthorizationFailed):
			// The source has deleted the topic.
		case note == nil || note.Restored || !maps.Equal(topicrules.Relevant(now[topic]), s.lastFit(topic).source):
			differ = append(differ, topic)
		}
	}
	if len(differ) == 0 {
		return false, missed
	}
	err = s.Now(ctx)
	for _, topic := range differ {
		if why := cmp.Or(err, s.Err(topic)); why != nil && s.Follows(topic) && !s.lastFit(topic).at.After(began) {
			missed[topic] = why.Error()
		}
	}
	return true, missed
}
