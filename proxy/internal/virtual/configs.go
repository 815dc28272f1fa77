package virtual

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// AlterConfigs and IncrementalAlterConfigs refuse the changes that would break a mirror (M17) and pass on the rest. The
// broker first checks a refused change with validate_only, and its error takes precedence.

// guarded are the configs that a mirror sets, or relies on, while it runs. Some keep the cleaner from preferring dead
// records to live ones (H1).
var guarded = map[string]bool{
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

// deadBehindLive reports whether compaction could keep a hidden (dead) record of a topic and drop a visible (live) one with the same
// key (H1, M17). That is so if dead records follow the live end of a closed span that clients still see. A partition that has always
// been compacted is safe, because its owner has written the live records again after any dead ones.
func (h *Handlers) deadBehindLive(topic string) bool {
	for _, p := range h.mirrored(topic) {
		if p.Log == nil || p.Err != nil {
			return true
		}
		for i := 0; p.Record.Plain && i+1 < len(p.Log.Spans); i++ {
			next := &p.Log.Spans[i+1]
			// A single record, such as a stop's filler, has no live one before it.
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
	// The mirror relies on the guarded configs, and its batches must still fit into max.message.bytes. So notStopped refuses these
	// changes until the topic has failed over.
	if guarded[name] || (name == maxMessageBytes && lowers) {
		code, message = h.notStopped(topic, "changing "+name)
		if code != 0 {
			return code, message
		}
	}

	compacts := name == "cleanup.policy" && strings.Contains(value, "compact")
	if compacts && h.view.HasTopic(topic) && h.deadBehindLive(topic) {
		// The log cleaner would keep a mirror topic's hidden record as the newest of its key, so clients would lose that key.
		return kerr.PolicyViolation.Code,
			problem.Say("topic %s has hidden records between its others, such as those that a failback has cut, "+
				"and compaction would keep the wrong ones: "+
				"%s removes them", topic, problem.Run("detach --topic", topic, "--rewrite")).Words
	}
	return 0, ""
}
