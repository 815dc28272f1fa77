package config

import (
	"fmt"
	"regexp"
	"slices"
)

// ZeroLoss is the configuration of a mirror's option zero_loss. It selects the topics for which a front holds a producer's acknowledgement
// back until both clusters have the records.
type ZeroLoss struct {
	Topics         []string       `yaml:"topics" doc:"Expressions for them. Names that begin with two underscores never match."`
	Transactions   bool           `yaml:"transactions" doc:"In place of topics: protect all, and [keep transactions whole](../how-to/exactly-once.md)."`
	WithoutStandby WithoutStandby `yaml:"without_standby" doc:"While the copy stands still, writes wait (hold), or go on unprotected after 4 s (go_on)."`
}

// everyTopic matches all topics. The setting zero_loss.transactions implies this expression.
const everyTopic = ".*"

// ProtectedTopics returns the regular expressions for the topics that zero_loss protects. With zero_loss.transactions, all topics are
// protected, because a transaction may read from and write to any topic.
func (z ZeroLoss) ProtectedTopics() []string {
	if z.Transactions {
		return []string{everyTopic}
	}
	return z.Topics
}

// WithoutStandby is the value of the setting zero_loss.without_standby. It says what happens to writes to protected topics while they can't
// be copied to the standby: they wait, or they are acknowledged without protection.
type WithoutStandby string

// These are the settings of zero_loss.without_standby.
const (
	WithoutStandbyHold WithoutStandby = "hold"
	WithoutStandbyGoOn WithoutStandby = "go_on"
)

func (w *WithoutStandby) parse(t string) error {
	return parseEnum(t, w, WithoutStandbyHold, WithoutStandbyGoOn)
}

// checkZeroLoss validates the key zero_loss. It rejects configurations in which Lockstep can't guarantee that both clusters have each
// acknowledged record.
func (c *Config) checkZeroLoss(m *Mirror, key string, bad reportFunc) {
	topics := m.ZeroLoss.ProtectedTopics()
	for i, x := range m.ZeroLoss.Topics {
		at := fmt.Sprintf("%s.zero_loss.topics[%d]", key, i)
		if _, err := regexp.Compile(x); err != nil {
			bad(at, "%v", err)
		} else if r := lookalikeDash(x); r != 0 {
			bad(at, "no topic name can contain %c (%U): write a plain hyphen", r, r)
		}
	}
	switch {
	case len(topics) == 0 && m.ZeroLoss.WithoutStandby == WithoutStandbyGoOn:
		bad(key+".zero_loss.topics", "is missing: nothing would be protected; write [\".*\"] for all topics")
	case len(topics) == 0:
	case !c.TwoWay():
		bad(key+".zero_loss", "needs the key clusters, "+
			"because both directions are protected and a hold must be lifted without the other cluster: "+
			"docs/how-to/two-parts.md says how to convert")
	case m.ZeroLoss.Transactions && len(m.ZeroLoss.Topics) > 0 && !slices.Contains(m.ZeroLoss.Topics, everyTopic):
		bad(key+".zero_loss.topics",
			"can't choose topics beside transactions, which protects all because a transaction may touch any: remove one of the two")
	case m.ZeroLoss.Transactions && !m.Groups.Enabled:
		bad(key+".groups.enabled", "zero_loss.transactions needs true, because a transaction's offsets belong to it")
	case m.Acks == AcksLeader:
		bad(key+".acks", "zero_loss needs all, or the loss of one broker could take acknowledged records from the copy")
	}
}
