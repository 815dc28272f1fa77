package virtual

// shownEpoch returns the leader epoch that clients see for the broker's epoch pe. It is never below the newest epoch of
// the partition's records, because a consumer whose committed epoch is above the metadata's refreshes for ever. Fetch
// subtracts the bump again, so the broker fences by its own epoch.
func (h *Handlers) shownEpoch(topic string, id [16]byte, partition, pe int32) int32 {
	if topic != "" && id != [16]byte{} {
		h.noteID(topic, id)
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
		if _, alias := h.aliased(id); id != [16]byte(p.Record.TopicID) && !alias {
			h.replaced.Store(name, p.Record.TopicID)
			return pe // a later topic of that name must not begin with a raised epoch, because clients ignore one that falls
		}
		h.replaced.Delete(name) // the other id came from a broker that was lagging
	}
	return max(p.Log.Shown(pe), p.Log.Chain.Newest())
}

// noteID remembers an id that a broker shows for a mirror topic's name, but
// that the ledger does not know.
func (h *Handlers) noteID(topic string, id [16]byte) {
	if !h.view.HasTopic(topic) {
		return
	}
	if _, known := h.view.TopicByID(id); known {
		return
	}
	if _, seen := h.strangers.LoadOrStore(id, topic); !seen {
		h.log.Debug("a mirror topic has an id that the ledger does not know (yet)", "topic", topic, "id", id)
	}
}
