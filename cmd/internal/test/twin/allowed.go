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
// docs/reference/limits.md, word for word. The comments say where the comparison lets each one pass.
func Allowed() []string {
	return []string{
		// A view leaves these out. comparison.record ignores epochs, and run.steady checks that they never fall.
		"The ids of the cluster, the brokers and the producers change at a switch, and leader epochs rise.",
		// The function internal leaves them out.
		"Lockstep's own topics and its group are listed, and [can only be read](#locksteps-own-topics).",
		// client.read gives only committed records.
		"Aborted records are not copied, and records may be grouped into other batches than on the source.",
		// comparison.groups and run.deleteGroup
		"If a group's committed offset is below the log start offset, Lockstep may raise it to the log start offset on the other cluster. A group without committed offsets is not copied.",
		// comparison.groups lets a start in a hole pass. The twin's share groups have no members, so the simulation checks the rest.
		"A share group [gets some records again](groups.md#share-groups) after a switch, and its delivery counts begin anew. If you query the group's start offset and no record has that offset, you may get the next record's offset. You can't set the start offset beyond the log end offset. The group's reported lag may be wrong where the log contains [records that Lockstep hides](terms.md#records).",
		// run.dropKept
		"A topic that was deleted before a switch reappears after the switch, because its copy still exists. To prevent that, set [`topics.delete_after`](topics.md#deleted-topics) and send your deletions through Lockstep. The switch warns you if a topic will reappear. If you have created a new topic with the deleted topic's name, Lockstep refuses to switch.",
		// The function deletable keeps histories from doing that.
		"If [many groups are deleted at once](topics.md#a-source-that-has-lost-much), the other cluster keeps their offsets, and `lockstep status` says so.",
		// run.arrived
		"If somebody has committed higher offsets for a group on the destination than on the source, the group resumes at the higher offsets after a switch. For example, a group at 100 on the source and at 150 on the destination skips 50 records. The switch's output says how to set the offsets back.",
		// run.refusesCompaction
		"A topic's log can contain records that Lockstep hides from clients, such as a batch that was written twice. If such records lie between visible records, you can't turn compaction on for the topic after a failover. First remove them with [`lockstep detach --rewrite`](../how-to/detach.md#what-readers-at-the-brokers-get).",
		// run.lose
		"When the source is lost, its last changes are lost too. `lockstep status` shows how many seconds of changes you could lose. Topics with `zero_loss` keep every record that was " +
			"acknowledged or read, within [their own limits](../how-to/zero-loss.md#limits).",
		// The twin's commits have no member, so the simulation's pipelines check this.
		"After a failover, a consumer's commits are [acknowledged and not stored](clients.md#through-a-failover) until it has joined its group again.",
	}
}

// comparison collects the differences between a view of Lockstep and one of the plain cluster.
type comparison struct {
	got, want view
	// appended holds the times at which the cluster behind got has said that it appended each value.
	appended map[string]int64
	// copy says that got is a running mirror. That has configs of its own, and may not count the last markers of a log yet.
	copy bool
	// unseen has the topics whose newest partitions a copy may lack.
	unseen     map[string]change
	onlyConfig string // see Options
	excuse     func(what string)

	kind  string // of the first difference
	lines []string
}

func (c *comparison) differ(kind, format string, a ...any) {
	if c.kind == "" {
		c.kind = kind
	}
	c.lines = append(c.lines, fmt.Sprintf(format, a...))
}

// fault returns nil if nothing differs.
func (c *comparison) fault(when string) error {
	if c.kind == "" {
		return nil
	}
	return plot.Faultf(when+": "+c.kind, "%s", strings.Join(c.lines[:min(len(c.lines), 12)], "\n"))
}

// all compares everything.
func (c *comparison) all() *comparison {
	for _, name := range union(c.got.topics, c.want.topics) {
		c.topic(name)
	}
	c.groups()
	for _, name := range union(c.got.topics, c.want.topics) {
		if !c.copy && c.got.has(name, 0) && c.want.has(name, 0) {
			c.configs(name)
		}
	}
	return c
}

// tooNew reports whether a partition is missing that no verdict has to cover yet. All that a copy does show must be right.
func (c *comparison) tooNew(topic string, partition int32) bool {
	u, ok := c.unseen[topic]
	return ok && int(partition) >= u.intact && c.want.has(topic, partition) && !c.got.has(topic, partition)
}

func union[V any](a, b map[string]V) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b)))))
}

func (c *comparison) topic(name string) {
	got, want := c.got.topics[name].partitions, c.want.topics[name].partitions
	switch {
	case c.tooNew(name, int32(len(got))):
		c.excuse("a green copy lacks a partition that is newer than the last refresh")
	case len(want) == 0:
		c.differ("a deleted topic exists", "topic %s exists, but was deleted", name)
	case len(got) == 0:
		c.differ("a topic is missing", "topic %s is missing", name)
	case len(got) != len(want):
		c.differ("partitions differ", "topic %s has %d partitions instead of %d", name, len(got), len(want))
	}
	for i := range min(len(got), len(want)) {
		g := got[i]
		w := want[i]
		where := fmt.Sprintf("%s-%d", name, i)
		c.records(where, slices.DeleteFunc(slices.Clone(g.records), func(r oracle.Rec) bool { return r.Offset < w.start }), w.records)
		if g.start != w.start {
			c.differ("starts differ", "%s starts at %d instead of %d", where, g.start, w.start)
		}
		if !c.copy && (g.end != w.end || g.stable != w.stable) {
			c.differ("ends differ", "%s ends at %d and is stable up to %d, instead of %d and %d", where, g.end, g.stable, w.end, w.stable)
		}
	}
}

func (c *comparison) records(where string, got, want []oracle.Rec) {
	for i := range max(len(got), len(want)) {
		switch {
		case i >= len(got):
			c.differ("records are missing", "%s lacks %d records from %v on", where, len(want)-i, want[i])
		case i >= len(want):
			c.differ("records are invented", "%s has %d more records from %v on", where, len(got)-i, got[i])
		case !c.record(got[i], want[i]):
			c.differ("records differ", "%s has %v instead of %v", where, got[i], want[i])
		default:
			continue
		}
		return
	}
}

func (c *comparison) record(got, want oracle.Rec) bool {
	want.LeaderEpoch = got.LeaderEpoch
	if want.TimestampType == oracle.LogAppendTime {
		want.Timestamp = c.appended[string(want.Value)]
	}
	return got.Equal(want)
}

func (c *comparison) configs(topic string) {
	got, want := c.got.topics[topic].configs, c.want.topics[topic].configs
	for _, key := range union(got, want) {
		if got[key] != want[key] && (c.onlyConfig == "" || c.onlyConfig == key) {
			c.differ("configs differ", "topic %s has %s=%v instead of %v", topic, key, got[key], want[key])
		}
	}
}

func (c *comparison) groups() {
	for _, k := range groupKeys(c.got, c.want) {
		got, has := c.got.offsets[k]
		want, should := c.want.offsets[k]
		p := c.want.partition(k.topic, k.partition)
		highest := max(want, p.start)
		if c.copy {
			want = min(want, c.got.partition(k.topic, k.partition).end)
		}
		switch {
		case c.tooNew(k.topic, k.partition):
		case !should:
			c.differ("a deleted offset exists", "%v is at %d, but has no offset", k, got)
		case !has:
			c.differ("an offset is missing", "%v has no offset instead of %d", k, want)
		case isShare(k.group) && got > highest && got <= p.end && !p.hasRecords(highest, got):
			c.excuse("a share group's start in a hole is shown at the next record")
		case got > highest:
			c.differ("a group skips", "%v is at %d instead of %d", k, got, want)
		case got < want && c.copy && !p.hasRecords(got, want): // it waits below the markers at the copy's end until the stop
		case got < want && isShare(k.group) && !p.hasRecords(got, p.end):
			c.excuse("a share group's start in a hole at the log's end is shown below that hole")
		case got < want:
			c.differ("a group goes back", "%v is at %d instead of %d", k, got, want)
		case got > want && !c.copy:
			c.excuse("an offset is raised to the log start")
		}
	}
}
