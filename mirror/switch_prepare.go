package mirror

import (
	"cmp"
	"context"
	"sync"
	"time"
)

// dialAhead is how long a wave's switch waits for the connections that it doesn't share with the other waves.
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

// AwaitsSource reports whether the source's own Lockstep has yet to fail a partition over as part of a switch. Until it has done so, a
// failback of the partition on this cluster would only wait. AwaitsSource sends no request.
func (m *Manager) AwaitsSource(mirror, topic string, partition int32) bool {
	s := m.mirrorByName(mirror)
	if s == nil {
		return false
	}
	theirs := cmp.Or(s.o.SourceLedger, s.followedLedger())
	return theirs != nil && theirs.Partition(topic, partition).Prepared() && theirs.Fresh()
}
