package config

import (
	"fmt"
	"regexp"
	"slices"
)

// ZeroLoss selects the topics whose clients wait for both clusters.
type ZeroLoss struct {
	Topics         []string       `yaml:"topics" doc:"Expressions for them. Names that begin with two underscores never match."`
	Transactions   bool           `yaml:"transactions" doc:"In place of topics: protect all, and [keep transactions whole](../how-to/exactly-once.md)."`
	WithoutStandby WithoutStandby `yaml:"without_standby" doc:"While the copy stands still, writes wait (hold), or go on unprotected after 4 s (go_on)."`
}

// everyTopic is the expression that transactions stands for.
const everyTopic = ".*"

// Covered returns the expressions for the protected topics. A transaction may write to any topic, and read from any.
func (z ZeroLoss) Covered() []string {
	if z.Transactions {
		return []string{everyTopic}
	}
	return z.Topics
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
	topics := m.ZeroLoss.Covered()
	for i, x := range m.ZeroLoss.Topics {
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
