package mirror

import (
	"cmp"
	"context"
	"sync"
	"time"
)

// dialAhead is how long the preparation of a wave's switch waits for new connections to the brokers to open. During its switch, a wave uses
// connections of its own instead of those that all waves share.
const dialAhead = time.Second

// ReadAhead prepares a mirror's switch. It opens the connections that the switch will need while the fronts make requests wait, and finds
// the mirror's idle topics. It returns when it is done or ctx has ended.
func (m *Manager) ReadAhead(ctx context.Context, mirror string) {
	s := m.mirrorByName(mirror)
	if s == nil {
		return
	}
	s.separateWorkers(s.limited())
	var wg sync.WaitGroup
	dialling, cancel := context.WithTimeout(ctx, dialAhead)
	defer cancel()
	if s.groupIO != nil {
		wg.Go(func() { s.groupIO.DialAhead(dialling) })
	}
	s.engine.Workers().AwaitDialled(dialling)
	m.failovers.FindIdleTopics(mirror)
	wg.Wait()
}

// AwaitsSource reports whether it is too early to fail a partition back on this cluster. After a switch has moved the clients from this
// cluster to the source, the partition's copy on the source must fail over first. AwaitsSource is true while the source's ledger shows that
// failover as pending. It sends no request.
func (m *Manager) AwaitsSource(mirror, topic string, partition int32) bool {
	s := m.mirrorByName(mirror)
	if s == nil {
		return false
	}
	theirs := cmp.Or(s.o.SourceLedger, s.followedLedger())
	return theirs != nil && theirs.Partition(topic, partition).Prepared() && theirs.Fresh()
}
