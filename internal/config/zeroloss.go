package config

import (
	"fmt"
	"regexp"
)

// ZeroLoss selects the topics whose clients wait for both clusters.
type ZeroLoss struct {
	Topics         []string       `yaml:"topics" doc:"RE2 expressions; a mirrored topic is protected when one matches its whole name, unless that begins with two underscores. Empty: none."`
	WithoutStandby WithoutStandby `yaml:"without_standby" doc:"What happens while the copy does not get on. hold: writes get a retriable error, until an operator lifts the hold. go_on: after 4 s they go on unprotected, until the copy has caught up."`
}

// WithoutStandby is what becomes of protected writes that the other cluster doesn't get.
type WithoutStandby string

// These are the settings of zero_loss.without_standby.
const (
	Hold WithoutStandby = "hold"
	GoOn WithoutStandby = "go_on"
)

func (w *WithoutStandby) parse(t string) error { return word(t, w, Hold, GoOn) }

// checkZeroLoss refuses the key where its promise can't hold.
func (c *Config) checkZeroLoss(m *Mirror, key string, bad report) {
	topics := m.ZeroLoss.Topics
	for i, x := range topics {
		at := fmt.Sprintf("%s.zero_loss.topics[%d]", key, i)
		if _, err := regexp.Compile(x); err != nil {
			bad(at, "%v", err)
		} else if r := lookalikeDash(x); r != 0 {
			bad(at, "no topic name can contain %c (%U): write a plain hyphen", r, r)
		}
	}
	switch {
	case len(topics) == 0 && m.ZeroLoss.WithoutStandby == GoOn:
		bad(key+".zero_loss.topics", "is missing: nothing would be protected; write [\".*\"] for all topics")
	case len(topics) == 0:
	case !c.Paired():
		bad(key+".zero_loss", "needs the key clusters, because both directions are protected and a hold must be lifted without the other cluster: docs/how-to/two-parts.md says how to convert")
	case m.Acks == AcksLeader:
		bad(key+".acks", "zero_loss needs all, or the loss of one broker could take acknowledged records from the copy")
	}
}
