package twin

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Allowed returns the differences that a client may find between a front and a plain cluster. They are the list in
// docs/reference/limits.md, word for word. The comment on each difference says which code permits it.
func Allowed() []string {
	return []string{
		// A snapshot has none of these ids. comparison.sameRecord ignores leader epochs, and run.checkIDsAndEpochs checks that they never
		// fall.
		"The ids of the cluster, the brokers and the producers change at a switch, and leader epochs rise.",
		// Snapshots leave out the topics and groups for which isInternal is true.
		"Lockstep's own topics and its group are listed, and [can only be read](#locksteps-own-topics).",
		// client.read returns only committed records.
		"Aborted records are not copied, and records may be grouped into other batches than on the source.",
		// comparison.compareGroups permits the raised offset, and run.deleteGroup permits the missing group.
		"If a group's committed offset is below the log start offset, Lockstep may raise it to the log start offset on the other cluster. A group without committed offsets is not copied.",
		// comparison.compareGroups permits a start offset that has moved within a hole. This package's share groups have no members, so
		// package sim checks the other statements.
		"A share group [gets some records again](groups.md#share-groups) after a switch, and its delivery counts begin anew. If you query the group's start offset and no record has that offset, you may get the next record's offset. You can't set the start offset beyond the log end offset. The group's reported lag may be wrong where the log contains [records that Lockstep hides](terms.md#records).",
		// run.deleteReappeared deletes such a topic again.
		"Without [`topics.undo_for`](topics.md#deleted-topics), a topic that was deleted before a switch reappears after the switch, because its copy still exists. The switch warns you of that. If you have created a new topic with the deleted topic's name, Lockstep refuses to switch.",
		// run.checkAfterSwitch runs the command that sets the offsets back.
		"If somebody has committed higher offsets for a group on the destination than on the source, the group resumes at the higher offsets after a switch. For example, a group at 100 on the source and at 150 on the destination skips 50 records. The switch's output says how to set the offsets back.",
		// run.refusesCompaction permits this refusal.
		"A topic's log can contain records that Lockstep hides from clients, such as a batch that was written twice. If such records lie between visible records, you can't turn compaction on for the topic after a failover. First remove them with [`lockstep detach --rewrite`](../how-to/detach.md#what-readers-at-the-brokers-get).",
		// run.lose checks these bounds on the loss.
		"When the source is lost, its last changes are lost too. `lockstep status` shows how many seconds of changes you could lose. Topics with `zero_loss` keep every record that was " +
			"acknowledged or read, within [their own limits](../how-to/zero-loss.md#limits).",
		// This package commits offsets without joining a group, so the pipelines in package sim check this difference.
		"After a failover, a consumer's commits are [acknowledged and not stored](clients.md#through-a-failover) until it has joined its group again.",
	}
}

// comparison collects the differences between two snapshots of topics and groups: one read through Lockstep, and one read from the plain
// cluster that serves as the test's reference.
type comparison struct {
	got, want snapshot
	// appended holds, for each record value, the LogAppendTime in the Produce response from the cluster behind got.
	appended map[string]int64
	// isCopy is true if got is a copy that is still being mirrored. Such a copy has its own topic configs, and its end offsets may not
	// include the last transaction markers yet.
	isCopy bool
	// unseen holds the recently changed topics, whose newest partitions may be missing from a copy.
	unseen     map[string]topicChange
	onlyConfig string // if set, the only topic config that is compared
	excuse     func(what string)

	kind  string // the kind of the first difference, or "" if there is none
	lines []string
}

func (c *comparison) addDifference(kind, format string, a ...any) {
	if c.kind == "" {
		c.kind = kind
	}
	c.lines = append(c.lines, fmt.Sprintf(format, a...))
}

// fault returns an error that lists the differences, or nil if there are none.
func (c *comparison) fault(when string) error {
	if c.kind == "" {
		return nil
	}
	return plot.Faultf(when+": "+c.kind, "%s", strings.Join(c.lines[:min(len(c.lines), 12)], "\n"))
}

// compareAll compares the topics, the groups' offsets and the topic configs.
func (c *comparison) compareAll() *comparison {
	for _, name := range union(c.got.topics, c.want.topics) {
		c.compareTopic(name)
	}
	c.compareGroups()
	for _, name := range union(c.got.topics, c.want.topics) {
		if !c.isCopy && c.got.has(name, 0) && c.want.has(name, 0) {
			c.compareConfigs(name)
		}
	}
	return c
}

// tooNew reports whether a partition is missing from the copy, but is so new that no verdict has to cover it yet. The partitions that the
// copy does have must still be correct.
func (c *comparison) tooNew(topic string, partition int32) bool {
	u, ok := c.unseen[topic]
	return ok && int(partition) >= u.intact && c.want.has(topic, partition) && !c.got.has(topic, partition)
}

func union[V any](a, b map[string]V) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b)))))
}

func (c *comparison) compareTopic(name string) {
	got, want := c.got.topics[name].partitions, c.want.topics[name].partitions
	switch {
	case c.tooNew(name, int32(len(got))):
		c.excuse("a green copy lacks a partition that is newer than the last refresh")
	case len(want) == 0:
		c.addDifference("a deleted topic exists", "topic %s exists, but was deleted", name)
	case len(got) == 0:
		c.addDifference("a topic is missing", "topic %s is missing", name)
	case len(got) != len(want):
		c.addDifference("partitions differ", "topic %s has %d partitions instead of %d", name, len(got), len(want))
	}
	for i := range min(len(got), len(want)) {
		g := got[i]
		w := want[i]
		where := fmt.Sprintf("%s-%d", name, i)
		c.compareRecords(where, slices.DeleteFunc(slices.Clone(g.records), func(r oracle.Rec) bool {
			return r.Offset < w.start
		}), w.records)
		if g.start != w.start {
			c.addDifference("starts differ", "%s starts at %d instead of %d", where, g.start, w.start)
		}
		if !c.isCopy && (g.end != w.end || g.stable != w.stable) {
			c.addDifference("ends differ", "%s ends at %d and is stable up to %d, instead of %d and %d",
				where, g.end, g.stable, w.end, w.stable)
		}
	}
}

func (c *comparison) compareRecords(where string, got, want []oracle.Rec) {
	for i := range max(len(got), len(want)) {
		switch {
		case i >= len(got):
			c.addDifference("records are missing", "%s lacks %d records from %v on", where, len(want)-i, want[i])
		case i >= len(want):
			c.addDifference("records are invented", "%s has %d more records from %v on", where, len(got)-i, got[i])
		case !c.sameRecord(got[i], want[i]):
			c.addDifference("records differ", "%s has %v instead of %v", where, got[i], want[i])
		default:
			continue
		}
		return
	}
}

func (c *comparison) sameRecord(got, want oracle.Rec) bool {
	want.LeaderEpoch = got.LeaderEpoch
	if want.TimestampType == oracle.LogAppendTime {
		want.Timestamp = c.appended[string(want.Value)]
	}
	return got.Equal(want)
}

func (c *comparison) compareConfigs(topic string) {
	got, want := c.got.topics[topic].configs, c.want.topics[topic].configs
	for _, key := range union(got, want) {
		if got[key] != want[key] && (c.onlyConfig == "" || c.onlyConfig == key) {
			c.addDifference("configs differ", "topic %s has %s=%v instead of %v", topic, key, got[key], want[key])
		}
	}
}

func (c *comparison) compareGroups() {
	for _, k := range offsetKeys(c.got, c.want) {
		got, has := c.got.offsets[k]
		want, should := c.want.offsets[k]
		p := c.want.partition(k.topic, k.partition)
		highest := max(want, p.start)
		if c.isCopy {
			want = min(want, c.got.partition(k.topic, k.partition).end)
		}
		switch {
		case c.tooNew(k.topic, k.partition):
		case !should:
			c.addDifference("a deleted offset exists", "%v is at %d, but has no offset", k, got)
		case !has:
			c.addDifference("an offset is missing", "%v has no offset instead of %d", k, want)
		case isShare(k.group) && got > highest && got <= p.end && !p.hasRecords(highest, got):
			c.excuse("a share group's start in a hole is shown at the next record")
		case got > highest:
			c.addDifference("a group skips", "%v is at %d instead of %d", k, got, want)
		case got < want && c.isCopy && !p.hasRecords(got, want):
			// Until the failover, the copied offset stays below the transaction markers at the copy's end.
		case got < want && isShare(k.group) && !p.hasRecords(got, p.end):
			c.excuse("a share group's start in a hole at the log's end is shown below that hole")
		case got < want:
			c.addDifference("a group goes back", "%v is at %d instead of %d", k, got, want)
		case got > want && !c.isCopy:
			c.excuse("an offset is raised to the log start")
		}
	}
}
