package proxy

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/changenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file reads from a broker's response what a client has deleted or changed. Only what the broker has accepted counts, so a client
// without the right for a change can't cause a write to the ledger. For the same reason, a request is decoded only after such a response.

// changeNotes is what a front stores in the ledger about one request.
type changeNotes struct {
	deletions []*ledger.Note
	outdated  []*ledger.Note // tombstones for the notes about earlier deletions of what the request has created
	changed   []changenote.Kind
}

func (n *changeNotes) addDeleted(item deletenote.Item) {
	n.deletions = append(n.deletions, item.Deleted(time.Now()))
}

func (n *changeNotes) addCreated(v *ledger.View, item deletenote.Item) {
	n.outdated = append(n.outdated, item.Created(v)...)
}

func (n *changeNotes) addChanged(kind changenote.Kind) {
	if !slices.Contains(n.changed, kind) {
		n.changed = append(n.changed, kind)
	}
}

func (n *changeNotes) all() []*ledger.Note {
	all := slices.Concat(n.deletions, n.outdated)
	for _, kind := range n.changed {
		all = append(all, kind.Note(time.Now()))
	}
	return all
}

// notesOf returns the function that reads the responses of an API, or nil if a front stores nothing about that API.
func notesOf(key int16) func(d *changeExchange, response []byte) changeNotes {
	switch key {
	case protocol.KeyDeleteTopics:
		return (*changeExchange).topicNotes
	case protocol.KeyDeleteRecords:
		return (*changeExchange).recordNotes
	case protocol.KeyCreateACLs:
		return (*changeExchange).createdACLNotes
	case protocol.KeyDeleteACLs:
		return (*changeExchange).deletedACLNotes
	case protocol.KeyDeleteGroups:
		return (*changeExchange).groupNotes
	case protocol.KeyOffsetDelete:
		return (*changeExchange).offsetNotes
	case protocol.KeyDeleteShareOffsets:
		return (*changeExchange).shareOffsetNotes
	case protocol.KeyAlterConfigs:
		return (*changeExchange).replacedConfigNotes
	case protocol.KeyIncrementalAlterConfigs:
		return (*changeExchange).alteredConfigNotes
	case protocol.KeyAlterClientQuotas:
		return (*changeExchange).quotaNotes
	}
	return nil
}

// readRequest decodes the client's request into q, and reports whether that has succeeded.
func (d *changeExchange) readRequest(q kmsg.Request) bool {
	return protocol.DecodeBody(d.hdr.Version, d.frame[d.hdr.HeaderLen:], q) == nil
}

// topicNotes returns a ledger entry for each topic that the response reports as deleted. It includes topics that the ledger doesn't list as
// mirrored, because the mirror may have found a new topic and be about to register it.
func (d *changeExchange) topicNotes(response []byte) (notes changeNotes) {
	resp := kmsg.DeleteTopicsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	for _, t := range resp.Topics {
		if t.ErrorCode != 0 || t.Topic == nil {
			continue
		}
		id := d.ids[*t.Topic]
		if id.IsZero() {
			id = t.TopicID
		}
		notes.deletions = append(notes.deletions, deletenote.TopicDeleteNote(*t.Topic, id, time.Now()))
	}
	return notes
}

// recordNotes returns a ledger entry for each topic in which a client has deleted records. Without the entry, the mirror could take a large
// deletion for data loss on the source, and keep the records in the copy. If an application deletes records all the time, most of its
// deletions get no entry, to limit the writes to the ledger.
func (d *changeExchange) recordNotes(response []byte) (notes changeNotes) {
	resp := kmsg.DeleteRecordsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	for _, t := range resp.Topics {
		done := slices.ContainsFunc(t.Partitions, func(p kmsg.DeleteRecordsResponseTopicPartition) bool { return p.ErrorCode == 0 })
		switch {
		case !done:
			// The broker has refused the deletion for every partition.
		case !d.w.mayBeCopied(t.Topic):
			// The other cluster has no records of this topic that could be deleted too.
		case lossnote.Transient(t.Topic):
			// Kafka Streams routinely deletes the records of a repartition topic once it has read them. The mirror expects that, and needs
			// no entry.
		case time.Since(deletenote.RecordsDeletedAt(d.w.view, t.Topic)) < lossnote.Window/2:
			// The ledger already has a recent entry about a deletion in this topic. An entry is valid for lossnote.Window, and at least
			// half of that time is left.
		default:
			notes.deletions = append(notes.deletions, deletenote.RecordsDeleteNote(t.Topic, time.Now()))
		}
	}
	return notes
}

// createdACLNotes returns the notes about a CreateAcls request. The response has one result for each ACL, in the order of the request.
func (d *changeExchange) createdACLNotes(response []byte) (notes changeNotes) {
	resp := kmsg.CreateACLsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	accepted := slices.ContainsFunc(resp.Results, func(r kmsg.CreateACLsResponseResult) bool { return r.ErrorCode == 0 })
	var q kmsg.CreateACLsRequest
	if !accepted || !d.readRequest(&q) || len(q.Creations) != len(resp.Results) {
		return notes
	}
	notes.addChanged(changenote.ACLs)
	for i, a := range q.Creations {
		if resp.Results[i].ErrorCode != 0 {
			continue
		}
		notes.addCreated(d.w.view, aclItem(a))
	}
	return notes
}

// aclItem identifies an ACL. Its creation and its deletion must give the same item.
func aclItem(a kmsg.CreateACLsRequestCreation) deletenote.Item {
	return deletenote.ACL(ledger.ACL{
		Resource: a.ResourceType.String(), Name: a.ResourceName, Pattern: a.ResourcePatternType.String(),
		Principal: a.Principal, Host: a.Host, Operation: a.Operation.String(), Permission: a.PermissionType.String(),
	})
}

// deletedACLNotes returns a ledger note for each ACL that a client has deleted. The response lists every ACL that a filter of the request
// has matched.
func (d *changeExchange) deletedACLNotes(response []byte) (notes changeNotes) {
	resp := kmsg.DeleteACLsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	for _, filter := range resp.Results {
		for _, a := range filter.MatchingACLs {
			if a.ErrorCode != 0 {
				continue
			}
			notes.addChanged(changenote.ACLs)
			notes.addDeleted(aclItem(kmsg.CreateACLsRequestCreation{
				ResourceType: a.ResourceType, ResourceName: a.ResourceName, ResourcePatternType: a.ResourcePatternType,
				Principal: a.Principal, Host: a.Host, Operation: a.Operation, PermissionType: a.PermissionType,
			}))
		}
	}
	return notes
}

// groupNotes returns a ledger note for each group that a client has deleted.
func (d *changeExchange) groupNotes(response []byte) (notes changeNotes) {
	resp := kmsg.DeleteGroupsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	for _, g := range resp.Groups {
		if g.ErrorCode == 0 {
			notes.addDeleted(deletenote.Offsets(g.Group))
		}
	}
	return notes
}

// offsetNotes returns a ledger note if a client has deleted any offset of a consumer group.
func (d *changeExchange) offsetNotes(response []byte) (notes changeNotes) {
	resp := kmsg.OffsetDeleteResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil || resp.ErrorCode != 0 {
		return notes
	}
	accepted := slices.ContainsFunc(resp.Topics, func(t kmsg.OffsetDeleteResponseTopic) bool {
		return slices.ContainsFunc(t.Partitions, func(p kmsg.OffsetDeleteResponseTopicPartition) bool { return p.ErrorCode == 0 })
	})
	var q kmsg.OffsetDeleteRequest
	if accepted && d.readRequest(&q) {
		notes.addDeleted(deletenote.Offsets(q.Group))
	}
	return notes
}

// shareOffsetNotes returns a ledger note if a client has deleted any offset of a share group.
func (d *changeExchange) shareOffsetNotes(response []byte) (notes changeNotes) {
	resp := kmsg.DeleteShareGroupOffsetsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil || resp.ErrorCode != 0 {
		return notes
	}
	accepted := slices.ContainsFunc(resp.Topics, func(t kmsg.DeleteShareGroupOffsetsResponseTopic) bool { return t.ErrorCode == 0 })
	var q kmsg.DeleteShareGroupOffsetsRequest
	if accepted && d.readRequest(&q) {
		notes.addDeleted(deletenote.Offsets(q.GroupID))
	}
	return notes
}

// configResource identifies the topic, broker or group whose configs a request changes.
type configResource struct {
	kind kmsg.ConfigResourceType
	name string
}

// acceptedResources returns the resources whose change the broker has accepted.
func acceptedResources[R kmsg.AlterConfigsResponseResource | kmsg.IncrementalAlterConfigsResponseResource](
	results []R,
) map[configResource]bool {
	accepted := map[configResource]bool{}
	for _, result := range results {
		if r := kmsg.AlterConfigsResponseResource(result); r.ErrorCode == 0 {
			accepted[configResource{r.ResourceType, r.ResourceName}] = true
		}
	}
	return accepted
}

// addConfigs adds the notes for a resource whose configs a client has changed. removed says that the client has removed configs.
func (n *changeNotes) addConfigs(v *ledger.View, r configResource, removed bool) {
	switch {
	case r.kind == kmsg.ConfigResourceTypeTopic, r.kind == kmsg.ConfigResourceTypeBroker:
		n.addChanged(changenote.TopicConfigs)
	case r.kind != kmsg.ConfigResourceTypeGroupConfig:
		// No mirror copies the configs of loggers and metrics.
	case removed:
		n.addChanged(changenote.GroupConfigs)
		n.addDeleted(deletenote.GroupConfigs(r.name))
	default:
		n.addChanged(changenote.GroupConfigs)
		n.addCreated(v, deletenote.GroupConfigs(r.name))
	}
}

// replacedConfigNotes returns the notes about an AlterConfigs request, which replaces all configs of its resources.
func (d *changeExchange) replacedConfigNotes(response []byte) (notes changeNotes) {
	resp := kmsg.AlterConfigsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	accepted := acceptedResources(resp.Resources)
	var q kmsg.AlterConfigsRequest
	if len(accepted) == 0 || !d.readRequest(&q) || q.ValidateOnly {
		return notes
	}
	for _, r := range q.Resources {
		if resource := (configResource{r.ResourceType, r.ResourceName}); accepted[resource] {
			notes.addConfigs(d.w.view, resource, len(r.Configs) == 0)
		}
	}
	return notes
}

// alteredConfigNotes returns the notes about an IncrementalAlterConfigs request.
func (d *changeExchange) alteredConfigNotes(response []byte) (notes changeNotes) {
	resp := kmsg.IncrementalAlterConfigsResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	accepted := acceptedResources(resp.Resources)
	var q kmsg.IncrementalAlterConfigsRequest
	if len(accepted) == 0 || !d.readRequest(&q) || q.ValidateOnly {
		return notes
	}
	removes := func(c kmsg.IncrementalAlterConfigsRequestResourceConfig) bool {
		return c.Op == kmsg.IncrementalAlterConfigOpDelete
	}
	for _, r := range q.Resources {
		if resource := (configResource{r.ResourceType, r.ResourceName}); accepted[resource] {
			notes.addConfigs(d.w.view, resource, slices.ContainsFunc(r.Configs, removes))
		}
	}
	return notes
}

// quotaNotes returns the notes about an AlterClientQuotas request. The response need not list the entities in the order of the request.
func (d *changeExchange) quotaNotes(response []byte) (notes changeNotes) {
	resp := kmsg.AlterClientQuotasResponse{Version: d.hdr.Version}
	if resp.ReadFrom(response) != nil {
		return notes
	}
	accepted := map[deletenote.Item]bool{}
	for _, e := range resp.Entries {
		if e.ErrorCode == 0 {
			accepted[quotaItem(e.Entity)] = true
		}
	}
	var q kmsg.AlterClientQuotasRequest
	if len(accepted) == 0 || !d.readRequest(&q) || q.ValidateOnly {
		return notes
	}
	notes.addChanged(changenote.Quotas)
	for _, e := range q.Entries {
		switch item := quotaItem(e.Entity); {
		case !accepted[item]:
		case slices.ContainsFunc(e.Ops, func(op kmsg.AlterClientQuotasRequestEntryOp) bool { return op.Remove }):
			notes.addDeleted(item)
		default:
			notes.addCreated(d.w.view, item)
		}
	}
	return notes
}

// quotaItem identifies the quotas of the entity that the given parts make up.
func quotaItem[P kmsg.AlterClientQuotasRequestEntryEntity | kmsg.AlterClientQuotasResponseEntryEntity](parts []P) deletenote.Item {
	entity := confignote.QuotaEntity{}
	for _, p := range parts {
		part := kmsg.AlterClientQuotasRequestEntryEntity(p)
		entity[part.Type] = ""
		if part.Name != nil {
			entity[part.Type] = *part.Name
		}
	}
	return deletenote.Quotas(entity.String())
}
