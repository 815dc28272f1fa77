// Package confignote has the ledger's notes by which a topic gets its source's configs at a failover, even if the
// source is gone by then. It also remembers which configs of groups and which quotas Lockstep has set.
package confignote

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

var (
	// TopicNote holds the source's configs.
	TopicNote = ledger.Declare[Topic]("source-configs", ledger.PerTopic, "7e69dad")
	// FenceNote holds the configs and ACLs that a planned stop could not take over.
	FenceNote = ledger.Declare[Fence]("fence-problems", ledger.PerMirror, "7e69dad")
	// ACLsNote holds when a stop last asked for a sync of the ACLs. Each write asks for one.
	ACLsNote = ledger.Declare[time.Time]("acls-asked", ledger.PerMirror, "7e69dad")
)

// Topic holds the configs of a mirror topic's source.
type Topic struct {
	Own       map[string]string `json:"own,omitempty"` // set on the source's topic
	Inherited map[string]string `json:"inherited,omitempty"`
	// Restored says that the topic has got them since its stop. From then on its configs belong to its users, until it
	// is mirrored again.
	Restored bool              `json:"restored,omitempty"`
	Set      map[string]string `json:"set,omitempty"`     // the values that were set for that
	Refused  []string          `json:"refused,omitempty"` // a sentence for each one that the destination did not take
}

// RemoteStorage is the key that makes a topic tiered.
const RemoteStorage = "remote.storage.enable"

// Tiered reports whether the source's topic keeps records in remote storage.
func (t *Topic) Tiered() bool {
	return t.Own[RemoteStorage] == "true" || t.Inherited[RemoteStorage] == "true"
}

// ShapesRecords reports whether a broker would store a topic's records in another way once it has the source's configs
// back. No partition of such a topic may open before all are STOPPED. One whose note can't be read counts as such.
func ShapesRecords(v ledger.Notes, topic string) bool {
	t, err := TopicNote.Shared(v, topic)
	if t == nil {
		return err != nil
	}
	value := func(key, usual string) bool { return cmp.Or(t.Own[key], t.Inherited[key], usual) != usual }
	return value("message.timestamp.type", "CreateTime") || value("compression.type", "producer")
}

// FailedOver reports whether all partitions of a topic are STOPPED, and none is about to start.
func FailedOver(v *ledger.View, topic string) bool {
	found, all := false, true
	v.EachOf(topic, func(p *ledger.Partition) {
		found = true
		all = all && staysStopped(p)
	})
	return found && all
}

// staysStopped reports whether a partition is STOPPED, and no failback is about to start it.
func staysStopped(p *ledger.Partition) bool {
	switch r := p.Record; {
	case r == nil || r.State != epoch.StateStopped:
		return false // Its entry in the ledger can't be read, or it has not failed over.
	case r.Desired == epoch.StateMirroring:
		return false // The instance that copies it has accepted a failback.
	}
	// A failback may also be waiting in the ledger, as a command that the copying instance has not obeyed yet (Pending).
	return !p.Pending() || p.Command.Desired != epoch.StateMirroring
}

// Fence says what a planned stop could not take over from its source.
type Fence struct {
	At     time.Time         `json:"at"`               // of the stop's commands
	Topics map[string]string `json:"topics,omitempty"` // why the configs of each are not those of the source; see also [KindKey]
	ACLs   string            `json:"acls,omitempty"`
}

// kindPrefix has a space, which no topic's name has.
const kindPrefix = "all "

// KindKey is the key in [Fence].Topics for a whole kind of configs, such as "quotas". Earlier releases ignore it, while a
// new field would make the note unreadable for them.
func KindKey(kind string) string { return kindPrefix + kind }

// Missed returns a sentence for each thing that the stop of these partitions could not take over from its source.
func Missed(v *ledger.View, parts []*ledger.Partition) (texts []string) {
	told := map[*Fence]bool{}
	for _, p := range parts {
		if p.Record == nil || p.Command == nil {
			continue
		}
		f, err := FenceNote.Shared(v, p.Record.Mirror)
		if err != nil {
			texts = append(texts, "the destination may lack the source's latest configs and ACLs: "+err.Error())
		}
		if f == nil || !f.At.Equal(p.Command.At) {
			continue
		}
		if why := f.Topics[p.Topic]; why != "" {
			texts = append(texts, fmt.Sprintf("topic %s may lack the source's latest configs: %s", p.Topic, why))
		}
		if told[f] {
			continue
		}
		told[f] = true
		if f.ACLs != "" {
			texts = append(texts, "the destination may lack the source's latest ACLs: "+f.ACLs)
		}
		for key, why := range f.Topics {
			if kind, ok := strings.CutPrefix(key, kindPrefix); ok {
				texts = append(texts, "the destination may lack the source's latest "+kind+": "+why)
			}
		}
	}
	return tidy(texts)
}

// Restoring reports whether a topic is failed over, and is known to have the configs that mirroring needs still.
func Restoring(v *ledger.View, topic string) bool {
	t, _ := TopicNote.Shared(v, topic) // waiting would not make a note readable
	return t != nil && !t.Restored && FailedOver(v, topic)
}

// patience bounds how long a failover waits for the configs, because clients need their topics more.
const patience = 10 * time.Second

// Await waits until the topics of these partitions have their source's configs, as far as they are failed over. It
// returns a sentence for each topic or config for which that has not happened.
func Await(ctx context.Context, v *ledger.View, parts []*ledger.Partition) (texts []string) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	seen := map[string]bool{}
	for _, p := range parts {
		if !seen[p.Topic] {
			seen[p.Topic] = true
			texts = append(texts, await(ctx, v, p.Topic)...)
		}
	}
	return tidy(texts)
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
		turn.Wait(ctx, changed)
	}
}

// maxTexts keeps a report readable when thousands of topics share a fault.
const maxTexts = 5

func tidy(texts []string) []string {
	slices.Sort(texts)
	texts = slices.Compact(texts)
	if len(texts) > maxTexts {
		return append(texts[:maxTexts:maxTexts], fmt.Sprintf("Lockstep's log has %d more such warnings about configs", len(texts)-maxTexts))
	}
	return texts
}
