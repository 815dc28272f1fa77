package mirror

import "github.com/lockstep-kafka/lockstep/mirror/internal/fault"

// restamped handles a batch to which the destination has given its own time. The batch must not count. mu is held.
func (p *pipeline) restamped(base int64) {
	p.markUnsure(min(base, p.sentAt))
	p.doubt("log_append_time", regen{force: true})
	p.setTodoErr(fault.New(fault.Rejected, "the destination replaces the records' timestamps, because somebody has set message.timestamp.type=LogAppendTime on its topic: "+
		"Lockstep sets CreateTime again and repeats the batch. If a manager of topics did that, have it leave the topic alone while it is mirrored"))
	if p.eng.configs != nil {
		p.eng.configs.syncSoon()
	}
}

// failIfRecreated fails the partition, and reports true, if the source's topic is
// not the mirrored one. New metadata only fails a partition that is copying at that
// moment. One that is resumed, recovered or restarted must check before it fetches,
// or it would append the new topic's records to the old ones. The caller holds mu.
func (p *pipeline) failIfRecreated() bool {
	mirrored := p.mirroredID()
	if p.src.ID.IsZero() || p.src.ID == mirrored {
		return false
	}
	p.setTodoErr(fault.ForGood(fault.Recreated, "the source topic was deleted and created again (its id is %s, and %s was mirrored): %s", p.src.ID, mirrored, choices(p.topic)))
	return true
}

// mean returns how many bytes and offsets this partition has appended.
func (p *Partition) mean() (bytes, offsets int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stats.bytes, p.stats.records
}
