// Package confignote defines the ledger entries about copied configs. Some of these entries store the source's topic configs, so that a
// topic can get them at a failover even if the source is lost by then. The rest list the group configs and quotas that Lockstep has set.
package confignote

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

var (
	// TopicNote holds the configs of the source's topic.
	TopicNote = ledger.Declare[Topic]("source-configs", ledger.PerTopic, "7e69dad")
	// SyncProblemsNote holds the configs and ACLs that a planned failover could not copy.
	SyncProblemsNote = ledger.Declare[SyncProblems]("fence-problems", ledger.PerMirror, "7e69dad")
	// ACLsNote holds when a failover last requested a sync of the ACLs. Each write of the note requests one sync.
	ACLsNote = ledger.Declare[time.Time]("acls-asked", ledger.PerMirror, "7e69dad")
)

// Topic is the ledger note that stores the configs that a mirrored topic has on the source. Lockstep overrides some configs while it
// mirrors, and uses the note to restore the source's values after a failover.
type Topic struct {
	Own       map[string]string `json:"own,omitempty"` // values that are set on the source's topic itself
	Inherited map[string]string `json:"inherited,omitempty"`
	// Restored is true once the source's configs have been restored after a failover. Lockstep then leaves the topic's configs to its users
	// until the topic is mirrored again.
	Restored bool              `json:"restored,omitempty"`
	Set      map[string]string `json:"set,omitempty"`     // the values that Lockstep set to restore the configs
	Refused  []string          `json:"refused,omitempty"` // a warning for each config that the destination refused
}

// RemoteStorage is the key that makes a topic tiered.
const RemoteStorage = "remote.storage.enable"

// Tiered reports whether the source's topic keeps records in remote storage.
func (t *Topic) Tiered() bool {
	return t.Own[RemoteStorage] == "true" || t.Inherited[RemoteStorage] == "true"
}

// AffectsStoredRecords reports whether the source's topic has a timestamp type or compression that makes brokers alter the records that
// they store. The result is also true if the ledger entry with the source's configs can't be read.
//
// Lockstep overrides both configs on the copy, and sets the source's values only when all partitions are STOPPED. If the result is true,
// clients must not write to the copy before then.
func AffectsStoredRecords(v ledger.Notes, topic string) bool {
	t, err := TopicNote.Shared(v, topic)
	if t == nil {
		return err != nil
	}
	value := func(key, usual string) bool { return cmp.Or(t.Own[key], t.Inherited[key], usual) != usual }
	return value("message.timestamp.type", "CreateTime") || value("compression.type", "producer")
}

// FailedOver reports whether all partitions of a topic are STOPPED, and no partition is about to fail back.
func FailedOver(v *ledger.View, topic string) bool {
	found, all := false, true
	v.EachOf(topic, func(p *ledger.Partition) {
		found = true
		all = all && staysStopped(p)
	})
	return found && all
}

// staysStopped reports whether a partition is STOPPED and has no pending failback.
func staysStopped(p *ledger.Partition) bool {
	switch r := p.Record; {
	case r == nil || r.State != epoch.StateStopped:
		return false // The partition's ledger entry can't be read, or the partition has not failed over.
	case r.Desired == epoch.StateMirroring:
		return false // The instance that mirrors the partition has accepted a failback.
	}
	// The ledger may also contain a failback command that the mirroring instance has not accepted yet.
	return !p.Pending() || p.Command.Desired != epoch.StateMirroring
}

// SyncProblems is the ledger note that lists the configs and ACLs that a planned failover could not copy from the source, with the reasons.
// The failover's report shows them as warnings.
type SyncProblems struct {
	At time.Time `json:"at"` // At identifies the failover. It is the timestamp with which the failover was requested in the ledger.
	// Topics maps a topic's name to the reason why its configs could not be copied. The map also has the reasons for group configs and
	// quotas, under keys that [KindKey] makes.
	Topics map[string]string `json:"topics,omitempty"`
	ACLs   string            `json:"acls,omitempty"`
}

// kindPrefix contains a space, so a key that begins with it can't be a topic's name.
const kindPrefix = "all "

// KindKey returns the key under which [SyncProblems].Topics stores a failure to copy a kind of configs that belongs to no topic, such as
// "quotas". The map's other keys are topic names. A separate field is not an option: earlier releases can't read a ledger entry with an
// unknown field, but they ignore an unknown key.
func KindKey(kind string) string { return kindPrefix + kind }

// SyncWarnings returns warnings about the configs and ACLs that the failover of the given partitions could not copy from the source.
func SyncWarnings(v *ledger.View, parts []*ledger.Partition) (texts []string) {
	reported := map[*SyncProblems]bool{}
	for _, p := range parts {
		if p.Record == nil || p.Command == nil {
			continue
		}
		f, err := SyncProblemsNote.Shared(v, p.Record.Mirror)
		if err != nil {
			texts = append(texts, "the destination may lack the source's latest configs and ACLs: "+err.Error())
		}
		if f == nil || !f.At.Equal(p.Command.At) {
			continue
		}
		if why := f.Topics[p.Topic]; why != "" {
			texts = append(texts, fmt.Sprintf("topic %s may lack the source's latest configs: %s", p.Topic, why))
		}
		if reported[f] {
			continue
		}
		reported[f] = true
		if f.ACLs != "" {
			texts = append(texts, "the destination may lack the source's latest ACLs: "+f.ACLs)
		}
		for key, why := range f.Topics {
			if kind, ok := strings.CutPrefix(key, kindPrefix); ok {
				texts = append(texts, "the destination may lack the source's latest "+kind+": "+why)
			}
		}
	}
	return sortAndLimit(texts)
}

// Restoring reports whether a topic has failed over, but still has the configs that Lockstep set for mirroring instead of the source's
// configs.
func Restoring(v *ledger.View, topic string) bool {
	// If the ledger entry is unreadable, the result is false. A caller would otherwise wait in vain for the configs to be restored.
	t, _ := TopicNote.Shared(v, topic)
	return t != nil && !t.Restored && FailedOver(v, topic)
}

// restoreTimeout limits how long a failover waits for a topic to get the source's configs, in place of those that Lockstep set for
// mirroring. Letting clients use their topics is more important than these configs.
const restoreTimeout = 10 * time.Second

// Await waits until the source's configs are restored on the topics of the given partitions. Topics that have not failed over are skipped.
// Await returns a warning for each topic or config that was not restored.
func Await(ctx context.Context, v *ledger.View, parts []*ledger.Partition) (texts []string) {
	ctx, cancel := context.WithTimeout(ctx, restoreTimeout)
	defer cancel()
	seen := map[string]bool{}
	for _, p := range parts {
		if !seen[p.Topic] {
			seen[p.Topic] = true
			texts = append(texts, await(ctx, v, p.Topic)...)
		}
	}
	return sortAndLimit(texts)
}

func await(ctx context.Context, v *ledger.View, topic string) []string {
	for {
		changed := v.Changed()
		switch t, err := TopicNote.Get(v, topic); {
		case t == nil && err == nil, !FailedOver(v, topic):
			return nil
		case err != nil:
			return []string{"topic " + topic + " may still have the configs that mirroring needs: " + err.Error()}
		case t.Restored:
			return t.Refused
		case ctx.Err() != nil:
			return []string{
				"topic " + topic + " still has the configs that mirroring needs; " +
					"Lockstep goes on trying to give it the source's, and its log says what is in the way",
			}
		}
		ctxsync.Wait(ctx, changed)
	}
}

// maxTexts limits the number of warnings, so that a report stays readable when thousands of topics have the same problem.
const maxTexts = 5

func sortAndLimit(texts []string) []string {
	slices.Sort(texts)
	texts = slices.Compact(texts)
	if len(texts) > maxTexts {
		return append(texts[:maxTexts:maxTexts], fmt.Sprintf("Lockstep's log has %d more such warnings about configs", len(texts)-maxTexts))
	}
	return texts
}
