package mirror

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/ledger/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// [topicrules.Facts] decides a topic's configs. This file applies that at each sync, stop_fence.go once more at a
// planned stop, and topic_restore.go after a failover.

// configFit is what a sync has done about a topic's configs.
type configFit struct {
	at     time.Time    // when it began to give the topic mirroring's configs; zero if it did not
	source topicConfigs // those of the source on which they rest

	found, altered map[string]string // Lockstep's values that were in force, and those that it set
	undone         time.Time         // when somebody had last taken back such a value
	undoneWhat     string
}

const (
	// undoneLife outlasts several rounds of an operator such as Strimzi's, which come every two minutes.
	undoneLife = 10 * time.Minute
	// spreadTime is how long a broker may take to hear of a changed config.
	spreadTime = 5 * time.Second
)

// contested reports whether somebody has lately taken back configs that Lockstep had set.
func (f configFit) contested() bool { return time.Since(f.undone) < undoneLife }

// lastFit returns what the newest finished sync has done about a topic's configs.
func (s *source) lastFit(topic string) configFit {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.topics[topic]; t != nil {
		return t.fit
	}
	return configFit{}
}

// fitTopic creates or grows the destination's topic, and gives it the configs for mirroring. have is nil if it does not
// exist.
func (s *source) fitTopic(ctx context.Context, t *topicSync, have *kadm.TopicDetail, known topicConfigs, began bool) error {
	name, src, view := t.source.Topic, t.configs, s.m.opts.View
	last := s.lastFit(name)
	t.fit = configFit{undone: last.undone, undoneWhat: last.undoneWhat}
	fit := t.fit
	fit.at, fit.source = time.Now(), topicrules.Relevant(src)
	facts := topicrules.Facts{
		Source: src, Rules: topicrules.Rules{Filter: s.admin.rules.filter, MinLag: s.admin.rules.minLag},
		Destination: topicrules.Destination{Defaults: known},
		Replicas:    topicrules.Replicas{Source: topicadmin.Replicas(t.source.Partitions), Chosen: s.admin.rf > 0},
	}
	var note *confignote.Topic
	if began { // otherwise the ledger remembers an earlier topic of this name
		note = confignote.Of(view, name)
	}
	if s.outdated(ctx, name, note, src) {
		s.resync.wake()
		if t.dest == nil {
			return errPending
		}
		return nil
	}
	plan := func(now topicConfigs, replicas int) (_ topicrules.Plan, err error) {
		if now != nil && s.rested(name) { // it was stopped meanwhile, and may have its source's configs already
			fit.at = time.Time{}
			return topicrules.Plan{}, nil
		}
		facts.Topic, facts.Replicas.Here, facts.Held = now, replicas, len(s.m.held(name)) > 0
		// A topic that exists may have been created a moment ago, by this instance or another, and not count as begun yet.
		var stored map[string]string
		if now != nil {
			stored = view.TopicConfigs(name)
		}
		if facts.Set = stored; note == nil || note.Restored {
			facts.Set = s.ownAtStart(name, now, stored, note)
		}
		if facts.Room, err = s.roomForDead(ctx, name, len(t.source.Partitions), src, now); err != nil {
			return topicrules.Plan{}, err
		}
		p := facts.Plan()
		fit.compare(last, now, p, note != nil && !note.Restored)
		// The ledger knows what is about to be set, and what a failover must restore, before the topic changes.
		if now == nil || !maps.Equal(p.Set, stored) {
			if err := s.m.opts.Writer.PutTopicConfigs(ctx, name, p.Set); err != nil {
				return p, err
			}
		}
		if note == nil || note.Restored || !maps.Equal(topicrules.Join(note.Own, note.Inherited), fit.source) {
			note = &confignote.Topic{}
			note.Own, note.Inherited = fit.source.Split()
			return p, s.m.opts.Writer.PutValue(ctx, confignote.Subject, name, note)
		}
		return p, nil
	}
	d, err := s.admin.ensure(ctx, topicadmin.Wish{
		Topic: name, Partitions: len(t.source.Partitions), Replicas: facts.Replicas.Source, Plan: plan, Optional: facts.Optional(),
	}, have)
	if err != nil {
		return err
	}
	if len(d.Refused) > 0 {
		fit.altered = nil
	}
	t.fit, t.dest = fit, &destTopic{
		id: d.ID, partitions: d.Partitions, configs: d.Configs, compacted: compacted(src),
		keepsTombs: time.Duration(src.Int("delete.retention.ms")) * time.Millisecond,
	}
	facts.Replicas.Here = topicadmin.Replicas(d.Partitions)
	t.raised = topicrules.Raised(src, s.admin.rules.filter)
	t.warnings = append(append(topicrules.Excluded(src, d.Configs, s.admin.rules.filter), d.Refused...), facts.Weaker()...)
	if fit.contested() {
		t.warnings = append(t.warnings, "somebody keeps taking back configs that Lockstep has set on the destination ("+fit.undoneWhat+"), and Lockstep sets them again. "+
			"Until it has, the brokers may delete or refuse records. A manager of topics, such as Strimzi's Topic Operator, does that: "+
			"have it leave the topic alone while it is mirrored, in Strimzi by the KafkaTopic's annotation strimzi.io/managed: \"false\"")
	}
	return nil
}

// outdated reports whether a look has configs that the source has changed since. Another instance may have applied the
// change already, and a slow sync must not undo that just before a failover.
func (s *source) outdated(ctx context.Context, topic string, note *confignote.Topic, src topicConfigs) bool {
	own, _ := src.Split()
	if note == nil || maps.Equal(note.Own, own) {
		return false
	}
	fresh, err := configs(ctx, s.admin.src, topic)
	now, _ := fresh[topic].Split()
	return err == nil && !maps.Equal(now, own)
}

// ownAtStart returns the values that count as Lockstep's on a topic that begins to be mirrored.
func (s *source) ownAtStart(topic string, have topicConfigs, stored map[string]string, note *confignote.Topic) map[string]string {
	set := map[string]string{}
	maps.Copy(set, stored)
	if note != nil {
		maps.Copy(set, note.Set)
	}
	s.led.mu.Lock()
	theirs := s.led.view
	s.led.mu.Unlock()
	if theirs != nil {
		if p := theirs.Partition(topic, 0); p != nil && p.Record != nil && p.Record.SourceCluster == s.m.self() {
			maps.Copy(set, topicrules.Returned(have, theirs.TopicConfigs(topic), s.admin.rules.filter))
		}
	}
	return set
}

// compare notes which of Lockstep's values are in force, and which were so at the last sync and are gone. unbroken
// says that the topic has been mirrored ever since.
func (f *configFit) compare(last configFit, now topicConfigs, p topicrules.Plan, unbroken bool) {
	f.found, f.altered = maps.Clone(p.Set), p.Alter
	maps.DeleteFunc(f.found, func(k, v string) bool { return now[k].Value != v })
	var gone []string
	for _, k := range sortedKeys(p.Alter) {
		was, ok := last.found[k]
		if !ok && time.Since(last.at) > spreadTime {
			was, ok = last.altered[k]
		}
		if ok && unbroken && was == p.Alter[k] {
			gone = append(gone, fmt.Sprintf("%s=%s", k, was))
		}
	}
	if len(gone) > 0 {
		f.undone, f.undoneWhat = time.Now(), strings.Join(gone, ", ")
	}
}

// guardEvery is how often the configs of a contested topic are looked at.
const guardEvery = time.Second

// guardConfigs has contested configs set again at once, so that the brokers' retention and cleaner seldom meet them
// missing.
func (s *source) guardConfigs(ctx context.Context) {
	tick := time.NewTicker(guardEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		fits := map[string]configFit{}
		s.mu.Lock()
		for name, t := range s.topics {
			if t.fit.contested() && !t.fit.at.IsZero() {
				fits[name] = t.fit
			}
		}
		s.mu.Unlock()
		now, _ := configs(ctx, s.m.admin, sortedKeys(fits)...) // the sync reports errors
		for name, have := range now {
			// Values that were just set need another sync too, which can then tell when they go again.
			if f := fits[name]; len(f.altered) > 0 || !(topicrules.Plan{Alter: f.found}).Done(have) {
				s.resync.wake()
			}
		}
	}
}

// contested reports whether somebody has lately taken back configs that Lockstep had set on a topic.
func (m *Manager) contested(topic string) bool {
	for _, s := range m.sources {
		if s.lastFit(topic).contested() {
			return true
		}
	}
	return false
}

func (s *source) syncSoon() { s.resync.wake() }

func (s *source) unfit(topic string, since time.Time) []string {
	if s.lastFit(topic).at.After(since) {
		return nil
	}
	why := "the topic to get the configs that mirroring needs"
	if asked, _, err := s.rounds.newest(); asked.Before(since) {
		s.syncSoon()
	} else if err = cmp.Or(err, s.topicErr(topic)); err != nil { // the sync tries again by itself
		why += ": " + err.Error()
	}
	return []string{why}
}
