package virtual

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// The handlers of AlterConfigs and IncrementalAlterConfigs refuse the changes that would break a mirror (M17), and pass on the rest. A
// refused change is first sent to the broker with validate_only, and the broker's error takes precedence.

// guardedConfigs lists the topic configs that a mirror sets, or relies on, while it runs. Some of them prevent the log cleaner from keeping
// a hidden record in place of a visible one (H1).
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

// hiddenFollowsVisible reports whether compaction could keep a hidden record of a topic and drop a visible record with the same key (H1,
// M17). That is possible if hidden records follow older records that clients still see. A partition that has always been compacted is safe,
// because the mirror has written the visible records again after any hidden ones.
func (h *Handlers) hiddenFollowsVisible(topic string) bool {
	for _, p := range h.partitionsOf(topic) {
		if p.Log == nil || p.Err != nil {
			return true
		}
		for i := 0; p.Record.Plain && i+1 < len(p.Log.Spans); i++ {
			next := &p.Log.Spans[i+1]
			// A single hidden record at the log's beginning, such as the filler that a failover writes, has no visible record before it and
			// is harmless.
			if next.VStart > p.Log.Start && next.PStart > 1 && p.Log.DeadAfter(i) {
				return true
			}
		}
	}
	return false
}

// refuseConfig returns the error for one change of a topic's config, or code 0. If lowers is set, the change may lower
// max.message.bytes.
func (h *Handlers) refuseConfig(topic, name, value string, lowers bool) (code int16, message string) {
	// The mirror relies on the guarded configs, and its batches must still fit into max.message.bytes. So these changes are refused until
	// the topic has failed over.
	if guardedConfigs[name] || (name == maxMessageBytes && lowers) {
		code, message = h.requireFailedOver(topic, "changing "+name)
		if code != 0 {
			return code, message
		}
	}

	compacts := name == "cleanup.policy" && strings.Contains(value, "compact")
	if compacts && h.view.HasTopic(topic) && h.hiddenFollowsVisible(topic) {
		// The log cleaner would keep a mirror topic's hidden record as the newest of its key, so clients would lose that key.
		return kerr.PolicyViolation.Code,
			problem.Say("topic %s has hidden records between its others, such as those that had diverged at a failback, "+
				"and compaction would keep the wrong ones: "+
				"%s removes them", topic, problem.Run("detach --topic", topic, "--rewrite")).Words
	}
	return 0, ""
}
