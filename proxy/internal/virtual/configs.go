package virtual

import (
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
)

// AlterConfigs and IncrementalAlterConfigs refuse the changes that would break a mirror (M17) and pass on the rest. The
// broker first checks a refused change with validate_only, and its error takes precedence.

// guarded are the configs that a mirror sets, or relies on, while it runs
// (H1).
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

// deadInFront reports whether dead records may lie between a topic's live ones. That is so if more than the
// span-opening batch follows the live end of a closed span. Compaction could then keep a dead record and drop a live
// one (H1, M17).
func (h *Handlers) deadInFront(topic string) bool {
	for _, p := range h.mirrored(topic) {
		if p.Log == nil || p.Err != nil {
			return true
		}
		for i := 0; i+1 < len(p.Log.Spans); i++ {
			if s := p.Log.Spans[i]; s.PEnd < 0 || p.Log.Spans[i+1].PStart-s.PEnd > 1 {
				return true
			}
		}
	}
	return false
}

// refuseConfig returns the error for one change of a topic's config, or code 0. If lowers is set, the change may lower
// max.message.bytes.
func (h *Handlers) refuseConfig(topic, name, value string, lowers bool) (code int16, message string) {
	if guarded[name] || name == maxMessageBytes && lowers {
		if code, message = h.notStopped(topic, "changing "+name); code != 0 {
			return code, message
		}
	}
	if name == "cleanup.policy" && strings.Contains(value, "compact") && h.view.Topic(topic) && h.deadInFront(topic) {
		return kerr.PolicyViolation.Code, fmt.Sprintf("topic %s has records that a failback has cut, in front of live ones: compaction would keep the wrong ones", topic)
	}
	return 0, ""
}
