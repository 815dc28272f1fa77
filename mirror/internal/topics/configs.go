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

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// [topicrules.Facts] computes a topic's configs. This file applies them at each sync, and once more at a planned failover.
// configs_restore.go applies them after a failover.

// configSync is the outcome of one pass that gives a destination topic the configs that mirroring needs. It lists Lockstep's config values
// on the topic, whether this pass or an earlier one set them. If the next pass finds one of these values changed, somebody else has
// reverted it.
type configSync struct {
	at     time.Time          // when the sync began to apply the configs for mirroring; zero if it didn't apply them
	source topicrules.Configs // the source's configs from which the destination's were computed
	// note is the ledger's note of the source's configs after the sync. Every instance writes that note before it copies a change of the
	// source's configs, and a failover writes it when it restores them.
	note *ledger.Note

	// found has the values that Lockstep had set earlier, and that were still in force. altered has the values that this sync set.
	found, altered map[string]string
	revertedAt     time.Time // when a sync last found that somebody had reverted one of Lockstep's values
	reverted       string
	// repeated is true if that was not the first such sync within RevertTTL. A single change proves nothing, because another instance's
	// request, made from older configs of the source, may have reached the brokers late.
	repeated bool
}

const (
	// RevertTTL is how long Lockstep warns about a topic and checks its configs closely, after somebody has reverted configs that Lockstep
	// had set. It covers several reconciliations of a tool such as Strimzi's Topic Operator, which runs every two minutes.
	RevertTTL = 10 * time.Minute
	// PropagationTime is how long a changed config may take to reach a broker.
	PropagationTime = 5 * time.Second
)

// contested reports whether somebody has recently reverted configs that Lockstep had set.
func (f configSync) contested() bool { return time.Since(f.revertedAt) < RevertTTL }

// lastConfigSync returns the outcome of the latest finished sync of a topic's configs.
func (s *Syncer) lastConfigSync(topic string) configSync {
	if t := s.State().Topics[topic]; t != nil {
		return t.configSync
	}
	return configSync{}
}

// syncDestination creates the destination's topic or adds partitions to it, and sets the configs that mirroring needs. have is the existing
// topic, or nil.
func (s *Syncer) syncDestination(ctx context.Context, t *Topic, have *kadm.TopicDetail, known topicrules.Configs, began bool) error {
	name := t.Source.Topic
	src := t.Configs
	view := s.local.View
	last := s.lastConfigSync(name)
	t.configSync = configSync{revertedAt: last.revertedAt, reverted: last.reverted, repeated: last.repeated}
	outcome := t.configSync
	outcome.at = time.Now()
	outcome.source = topicrules.Relevant(src)
	facts := topicrules.Facts{
		Source: src, Rules: s.o.Rules,
		Destination: topicrules.Destination{Defaults: known, Set: view.TopicConfigs(name)},
		Replicas:    topicrules.Replicas{Source: topicadmin.Replicas(t.Source.Partitions), Configured: s.o.Replicas > 0},
	}
	note, _ := confignote.TopicNote.Get(view, name) // An unreadable note is rewritten from the source's configs.
	if s.configsOutdated(ctx, name, note, src) {
		s.RequestSync()
		if t.Dest == nil {
			return ErrPending
		}
		return nil
	}
	if !began {
		// Before copying has begun, the stored configs may belong to an earlier topic with this name. They have only served to notice that
		// another instance has seen newer configs, which this one must not take back.
		note = nil
	}

	plan := func(now topicrules.Configs, replicas int) (_ topicrules.Plan, err error) {
		if now != nil && s.AllStopped(name) { // The topic has failed over in the meantime, and may already have the source's configs.
			outcome.at = time.Time{}
			return topicrules.Plan{}, nil
		}
		facts.Topic = now
		facts.Replicas.Destination = replicas
		facts.CleanerPaused = cleanerPaused(view, name)
		// stored has the config values that Lockstep has set on the topic, according to the ledger. They are read whenever the topic
		// exists, even if copying has not begun. The reason is that an instance may have created the topic with these values a moment ago.
		var stored map[string]string
		if now != nil {
			stored = view.TopicConfigs(name)
		}
		facts.Set = stored
		if note == nil || note.Restored {
			facts.Set = s.initialManagedConfigs(name, now, stored, note)
		}
		facts.HiddenBytes, err = s.roomForHidden(ctx, name, len(t.Source.Partitions), src, now)
		if err != nil {
			return topicrules.Plan{}, err
		}
		facts.Filling = s.filling(name)
		if facts.HasFillPolicy() && !facts.Filling {
			s.RequestSync() // the next sync restores the retention
		}
		p := facts.Plan()
		if now != nil && len(p.Alter)+len(p.Drop) > 0 {
			// Another instance may have failed the topic over and restored its configs, so recently that the view doesn't show it yet. The
			// plan would then give the clients' topic the configs for mirroring, for good.
			_, err := s.currentLedger(ctx, time.Now())
			if err != nil || s.AllStopped(name) {
				outcome.at = time.Time{}
				return topicrules.Plan{}, err
			}
		}
		if note != nil && !note.Restored && confignote.TopicNote.Find(view, name) == last.note {
			outcome.detectReverts(last, now, p, stored)
		}
		outcome.storeValues(now, p)
		// Before the topic is changed, the ledger must contain the values that will be set, and the values that a failover must restore.
		if now == nil || !maps.Equal(p.Set, stored) {
			if err := s.local.Writer.PutTopicConfigs(ctx, name, p.Set); err != nil {
				return p, err
			}
		}
		if note == nil || note.Restored || !maps.Equal(topicrules.Join(note.Own, note.Inherited), outcome.source) {
			if err := s.storeRetentionChange(ctx, t, note); err != nil {
				return p, err
			}
			note = &confignote.Topic{}
			note.Own, note.Inherited = outcome.source.Split()
			return p, s.local.Writer.PutNotes(ctx, confignote.TopicNote.New(name, *note))
		}
		return p, nil
	}

	d, err := s.applySpec(ctx, topicadmin.Spec{
		Topic: name, Partitions: len(t.Source.Partitions), Replicas: facts.Replicas.Source, Plan: plan, Optional: facts.Optional(),
	}, have)
	if err != nil {
		return err
	}
	if !outcome.at.IsZero() {
		refused := slices.DeleteFunc(sortedKeys(d.Refused), func(k string) bool { return slices.Contains(facts.Implied(), k) })
		if err := s.storeRefusedKeys(ctx, name, note, refused); err != nil {
			return err
		}
	}
	if len(d.Refused) > 0 {
		outcome.altered = nil
	}

	outcome.note = confignote.TopicNote.Find(view, name)
	t.configSync = outcome
	t.Dest = &Copy{
		ID: d.ID, Configs: d.Configs, Compacted: src.Compacted(),
		KeepsTombs: time.Duration(src.Int("delete.retention.ms")) * time.Millisecond,
	}
	facts.Replicas.Destination = topicadmin.Replicas(d.Partitions)
	t.segmentNotice = topicrules.RaisedSegmentNotice(src, s.o.Rules.Filter)
	t.warnings = append(append(topicrules.ExclusionWarnings(src, d.Configs, s.o.Rules.Filter), slices.Sorted(maps.Values(d.Refused))...),
		facts.ReplicationWarnings()...)
	t.warnings = slices.Concat(t.warnings, facts.TieringWarnings(), s.missingKeysWarnings(t))
	if outcome.contested() && outcome.repeated {
		t.warnings = append(t.warnings,
			"somebody keeps taking back configs that Lockstep has set on the destination ("+
				outcome.reverted+"), and Lockstep sets them again. "+
				"Until it has, the brokers may delete or refuse records. A manager of topics, such as Strimzi's Topic Operator, does that: "+
				"have it leave the topic alone while it is mirrored, in Strimzi by the KafkaTopic's annotation strimzi.io/managed: \"false\"")
	}
	return nil
}

// storeRefusedKeys stores a warning in the ledger for each config key that the destination has refused. A failover's report needs these
// warnings. The Syncer has them in memory too, but drops them when mirroring of the topic ends.
func (s *Syncer) storeRefusedKeys(ctx context.Context, topic string, note *confignote.Topic, keys []string) error {
	var texts []string
	for _, k := range keys {
		texts = append(texts, fmt.Sprintf("topic %s differs from its source in %s, because the destination refuses the change", topic, k))
	}
	if slices.Equal(note.Refused, texts) || s.AllStopped(topic) {
		return nil
	}
	note.Refused = texts
	return s.local.Writer.PutNotes(ctx, confignote.TopicNote.New(topic, *note))
}

// filling reports whether a partition of the topic has to delete the empty records of its fill, now or soon. To allow that, Lockstep must
// add "delete" to a compacted topic's cleanup policy. That change would be needless on a destination that refuses fills. So the result is
// false until the ledger shows that a fill of the topic has begun.
func (s *Syncer) filling(topic string) bool {
	view := s.local.View
	var fillBegun, due bool
	view.EachOf(topic, func(p *ledger.Partition) {
		f := view.Fill(topic, p.Partition)
		fillBegun = fillBegun || f != nil
		due = due || s.fillDue(p, f)
	})
	return fillBegun && due
}

// fillDue reports whether one partition has to delete the empty records of its fill, now or soon. f is the ledger entry about the
// partition's fill, or nil.
func (s *Syncer) fillDue(p *ledger.Partition, f *ledger.Fill) bool {
	neverMirrored := p.Record != nil && p.Log.Open() == nil
	if neverMirrored && (s.o.Rules.Fills || f != nil) {
		return true // The fill has begun, or will begin because the mirror fills new partitions.
	}
	// A broker's crash can move the log start back, so that the empty records that the fill had deleted reappear. The mirror then stores
	// FillerAwaitsDeletion in the ledger until it has deleted them again (H29).
	return f != nil && f.Reached == ledger.FillerAwaitsDeletion
}

// configsOutdated reports whether the configs of the source's topic have changed since the caller read them into src. Another instance may
// already have copied the newer configs to the destination. Applying src would then overwrite them with old values, and a failover at that
// moment would leave the old values in place.
func (s *Syncer) configsOutdated(ctx context.Context, topic string, note *confignote.Topic, src topicrules.Configs) bool {
	own, _ := src.Split()
	if note == nil || maps.Equal(note.Own, own) {
		return false
	}
	fresh, err := topicadmin.Configs(ctx, s.src, topic)
	now, _ := fresh[topic].Split()
	return err == nil && !maps.Equal(now, own)
}

// initialManagedConfigs returns the config values that count as set by Lockstep, rather than by an operator, when mirroring of a topic
// begins. Lockstep deletes such a config from the topic once it is no longer wanted.
func (s *Syncer) initialManagedConfigs(
	topic string,
	have topicrules.Configs,
	stored map[string]string,
	note *confignote.Topic,
) map[string]string {
	set := map[string]string{}
	maps.Copy(set, stored)
	if note != nil {
		maps.Copy(set, note.Set)
	}
	theirs, _ := s.sourceLedger.Followed()
	if theirs != nil {
		if p := theirs.Partition(topic, 0); p != nil && p.Record != nil && p.Record.SourceCluster == s.local.Instance.ClusterID() {
			maps.Copy(set, topicrules.AdoptedAtFailback(have, theirs.TopicConfigs(topic), s.o.Rules.Filter))
		}
	}
	return set
}

// storeValues remembers which of Lockstep's values the topic has now, and which the plan p is about to set.
func (f *configSync) storeValues(now topicrules.Configs, p topicrules.Plan) {
	f.found = maps.Clone(p.Set)
	f.altered = p.Alter
	maps.DeleteFunc(f.found, func(k, v string) bool { return now[k].Value != v })
}

// detectReverts checks whether somebody else has reverted configs that Lockstep had set, so that the operator can be warned. It compares
// the topic's current configs (now) and the planned changes (p) with the outcome of the previous pass (last). stored has the values that
// any instance has set last.
//
// The caller must skip the check if the note of the source's configs has been written since that pass. Another instance or a failover has
// then changed the topic, and may not have finished yet.
func (f *configSync) detectReverts(last configSync, now topicrules.Configs, p topicrules.Plan, stored map[string]string) {
	var gone []string
	for _, k := range sortedKeys(p.Alter) {
		was, ok := last.found[k]
		if !ok && time.Since(last.at) > PropagationTime {
			was, ok = last.altered[k]
		}
		if !ok || stored[k] != was {
			continue // The last sync didn't leave a value, or another instance has set a different one since.
		}
		setAgain := was == p.Alter[k] // The plan sets a value that the topic had after the last sync.
		if setAgain && now[k].Value != was {
			// The topic no longer has the value, so somebody has reverted it. Checking setAgain is not enough: during a fill, p also sets
			// some values that the topic still has.
			gone = append(gone, fmt.Sprintf("%s=%s", k, was))
		}
	}
	if len(gone) > 0 {
		f.repeated = f.contested()
		f.revertedAt = time.Now()
		f.reverted = strings.Join(gone, ", ")
	}
}

// GuardInterval is how often Lockstep checks a topic's configs after somebody else has overwritten values that Lockstep set for mirroring.
const GuardInterval = time.Second

// guardConfigs polls the topics on which somebody else has recently overwritten configs that Lockstep set for mirroring. If that happens
// again, guardConfigs has Lockstep's values set again at once. This leaves the brokers little time to apply retention or compaction with
// the wrong configs.
func (s *Syncer) guardConfigs(ctx context.Context) {
	tick := time.NewTicker(GuardInterval)
	defer tick.Stop()
	for {
		if !ctxsync.Wait(ctx, tick.C) {
			return
		}
		contested := map[string]configSync{}
		for name, t := range s.State().Topics {
			if t.configSync.contested() && !t.configSync.at.IsZero() {
				contested[name] = t.configSync
			}
		}
		now, _ := topicadmin.Configs(ctx, s.dst, sortedKeys(contested)...) // the sync reports errors
		for name, have := range now {
			// Request a sync of the topics if a value has been reverted. Request one too if the last sync has just set values. The check
			// here covers only the values that a sync has found in force (f.found), so another sync must find the new values first.
			if f := contested[name]; len(f.altered) > 0 || !(topicrules.Plan{Alter: f.found}).IsApplied(have) {
				s.RequestSync()
			}
		}
	}
}

// Contested reports whether somebody has recently reverted configs that Lockstep had set on a topic.
func (s *Syncer) Contested(topic string) bool { return s.lastConfigSync(topic).contested() }

// PendingConfigs returns nil if Lockstep has given a topic the configs that mirroring needs, and did so after the given time. Otherwise it
// returns a text that says what the topic is waiting for, and requests that the configs be applied if necessary.
func (s *Syncer) PendingConfigs(topic string, since time.Time) []string {
	if s.lastConfigSync(topic).at.After(since) {
		return nil
	}
	why := "the topic to get the configs that mirroring needs"
	began, _, err := s.rounds.Newest()
	if began.Before(since) {
		s.awaitingConfigs.Store(topic, since)
		s.configsWanted.Wake()
		return []string{why}
	}

	// A sync of the topics has already begun after the given time, so there is no need to request another. If that sync has failed, it is
	// retried automatically.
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
		if t.segmentNotice != "" && t.segmentNotice != before.segmentNotice {
			s.log.Info("a topic config is adjusted for the destination", "topic", name, "detail", t.segmentNotice)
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

// SyncsConfigs reports whether a topic's configs are meant to be copied from the source. The result is false if an error that is unrelated
// to configs keeps the topic from being mirrored. That error is reported instead.
func (s *Syncer) SyncsConfigs(topic string) bool {
	if !s.o.Filter.Match(topic) || s.AllStopped(topic) {
		return false
	}
	switch Reason(s.Err(topic)) {
	case "sync", "alter_configs", "describe_configs":
		return true
	}
	return false
}

// SyncChangedConfigs checks whether the configs of the given topics have changed on the source. If so, it updates the destination's topics.
// If a topic's configs may still differ between the clusters afterwards, the result missed maps the topic to the reason.
func (s *Syncer) SyncChangedConfigs(ctx context.Context, topics []string) (synced bool, missed map[string]string) {
	began := time.Now()
	now, err := topicadmin.Configs(ctx, s.src, topics...)
	missed = map[string]string{}
	var differ []string
	for _, topic := range topics {
		switch note, _ := confignote.TopicNote.Get(s.local.View, topic); { // the sync replaces an unreadable note
		case now == nil:
			missed[topic] = "the source did not tell them: " + err.Error()
		case now[topic] == nil && errors.Is(err, kerr.UnknownTopicOrPartition) && !errors.Is(err, kerr.TopicAuthorizationFailed):
			// The source has deleted the topic.
		case note == nil || note.Restored || !maps.Equal(topicrules.Relevant(now[topic]), s.lastConfigSync(topic).source):
			differ = append(differ, topic)
		}
	}
	if len(differ) == 0 {
		return false, missed
	}
	err = s.SyncNow(ctx)
	for _, topic := range differ {
		if why := cmp.Or(err, s.Err(topic)); why != nil && s.SyncsConfigs(topic) && !s.lastConfigSync(topic).at.After(began) {
			missed[topic] = why.Error()
		}
	}
	return true, missed
}
