package virtual

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// The handlers of AlterConfigs and IncrementalAlterConfigs refuse the changes that would break a mirror (M17), and pass on the rest. Before
// the proxy refuses a change, it has the broker check the change with validate_only. If the broker returns an error, such as a missing
// right, the client gets that error instead of the proxy's.

// guardedConfigs lists the topic configs that clients must not change while a topic is mirrored, because the mirror sets them or relies on
// them. Some of them control compaction. If a hidden record follows a visible one with the same key, compaction would remove the visible
// record (H1).
var guardedConfigs = map[string]bool{
	"cleanup.policy":                      true,
	"compression.type":                    true,
	"message.timestamp.type":              true,
	"message.timestamp.before.max.ms":     true,
	"message.timestamp.after.max.ms":      true,
	"message.timestamp.difference.max.ms": true,
	"min.compaction.lag.ms":               true,
	"max.compaction.lag.ms":               true,
}

const maxMessageBytes = "max.message.bytes"

// hiddenFollowsVisible reports whether a topic has hidden records after visible ones. Compaction could then remove a visible record in
// favour of a hidden one with the same key (H1, M17).
//
// Partitions that have always been compacted don't count. In those, the mirror appends the visible records again whenever hidden ones
// follow them.
func (h *Handlers) hiddenFollowsVisible(topic string) bool {
	for _, p := range h.partitionsOf(topic) {
		if p.Log == nil || p.Err != nil {
			return true
		}
		for i := 0; p.Record.Plain && i+1 < len(p.Log.Spans); i++ {
			next := &p.Log.Spans[i+1]
			// A single hidden record at the log's beginning is harmless, because no visible record precedes it. Earlier releases wrote such
			// a record at a failover.
			if next.VStart > p.Log.Start && next.PStart > 1 && p.Log.DeadAfter(i) {
				return true
			}
		}
	}
	return false
}

// refuseConfig returns the error for one change of a topic's config, or code 0. The caller sets lowers if the change might reduce
// max.message.bytes.
func (h *Handlers) refuseConfig(topic, name, value string, lowers bool) (code int16, message string) {
	// Two kinds of change are refused until the topic has failed over. The mirror relies on the configs in guardedConfigs. And with a lower
	// max.message.bytes, the broker might reject the mirror's batches.
	if guardedConfigs[name] || (name == maxMessageBytes && lowers) {
		code, message = h.requireFailedOver(topic, "changing "+name)
		if code != 0 {
			return code, message
		}
	}

	compacts := name == "cleanup.policy" && strings.Contains(value, "compact")
	if compacts && h.view.HasTopic(topic) && h.hiddenFollowsVisible(topic) {
		// If compaction were turned on, it could keep a hidden record as the newest of its key, and remove the visible one. Clients would
		// then lose that key.
		return kerr.PolicyViolation.Code,
			problem.Say("topic %s has hidden records between its others, such as those that had diverged at a failback, "+
				"and compaction would keep the wrong ones: "+
				"%s removes them", topic, problem.Run("detach --topic", topic, "--rewrite")).Words
	}
	return 0, ""
}
