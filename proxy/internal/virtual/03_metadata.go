package virtual

// shownEpoch returns the leader epoch that clients see for the broker's epoch pe. The result is never below the newest epoch of the
// partition's records. Otherwise a consumer that has committed that epoch would refresh its metadata for ever. For a Fetch, the proxy
// translates the epoch back, so that the broker can fence the client.
func (h *Handlers) shownEpoch(topic string, id [16]byte, partition, pe int32) int32 {
	if topic != "" && id != [16]byte{} {
		h.rememberUnknownID(topic, id)
	}
	name, ok := h.mirrorTopic(topic, id)
	if !ok {
		return pe
	}
	p := h.view.Partition(name, partition)
	if p == nil || p.Err != nil || p.Log == nil {
		return pe
	}
	if id != [16]byte{} && !p.Record.TopicID.IsZero() {
		if _, alias := h.topicByAlias(id); id != [16]byte(p.Record.TopicID) && !alias {
			h.replaced.Store(name, p.Record.TopicID)
			// The topic was recreated, and the ledger still describes the old topic. So the epoch is not raised. A raised epoch would drop
			// again once the ledger is updated, and clients ignore metadata with a lower epoch.
			return pe
		}
		h.replaced.Delete(name) // If a broker reported another id earlier, that broker was only lagging.
	}
	return max(p.Log.Shown(pe), p.Log.Chain.Newest())
}

// rememberUnknownID remembers a topic id that a broker reports for a mirror topic's name, if the id is not in the ledger.
func (h *Handlers) rememberUnknownID(topic string, id [16]byte) {
	if !h.view.HasTopic(topic) {
		return
	}
	if _, known := h.view.TopicByID(id); known {
		return
	}
	if _, seen := h.unknownIDs.LoadOrStore(id, topic); !seen {
		h.log.Debug("a mirror topic has an id that the ledger does not know (yet)", "topic", topic, "id", id)
	}
}
