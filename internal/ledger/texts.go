package ledger

import (
	"cmp"
	"strings"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Earlier releases refuse a field that they don't know, so a few facts are stored inside texts. Each has its one writer
// and its one parser here, or beside [Marked] and [ByFence]. Their words are a stored format and must not change.

// By returns the By of a [Command] or a [StopOrder].
func By(verb, who string) string { return strings.TrimSpace(verb + " " + who) }

// Verb returns the verb that gave the command.
func (c *Command) Verb() string {
	verb, _, _ := strings.Cut(c.By, " ")
	return verb
}

// Requester names who gave the command, which may be nil.
func (c *Command) Requester() string {
	if c == nil {
		return "an operator"
	}
	if c.Verb() == "switch" {
		return "a switch"
	}
	_, who, _ := strings.Cut(c.By, " ")
	return cmp.Or(strings.TrimPrefix(who, "by "), "an operator")
}

const wasFailed = "it was FAILED: "

// WhyFailed returns the [Left.Why] of a failover that could not catch up because its partition was FAILED.
func WhyFailed(cause string) string { return wasFailed + cause }

// WasFailed reports whether Why comes from [WhyFailed].
func (l *Left) WasFailed() bool { return strings.HasPrefix(l.Why, wasFailed) }

const recordsLost = "the source has lost many records at once"

// RecordsLost returns the [Record.Error] of a partition that is FAILED because it keeps what its source has lost at once.
func RecordsLost(detail string) string { return recordsLost + ": " + detail }

// KeepsLostRecords reports whether Error holds a text of [RecordsLost]. r may be nil.
func (r *Record) KeepsLostRecords() bool { return r != nil && strings.Contains(r.Error, recordsLost) }

// KeepsOwnRecords reports whether Error says that an alignment may not cut the partition's records unasked.
func (r *Record) KeepsOwnRecords() bool { return strings.Contains(r.Error, epoch.OwnRecords) }
