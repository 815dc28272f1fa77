package mirror

import (
	"cmp"
	"context"
	"sync"
	"time"
)

// dialAhead is how long a wave's switch waits for the connections that it doesn't share with the other waves.
const dialAhead = time.Second

// ReadAhead opens the connections that a mirror's switch will need behind its fence, and finds its quiet topics. It returns when
// it is done or ctx has ended.
func (m *Manager) ReadAhead(ctx context.Context, mirror string) {
	s := m.source(mirror)
	if s == nil {
		return
	}
	s.placeLanes(s.limited())
	var wg sync.WaitGroup
	dialling, cancel := context.WithTimeout(ctx, dialAhead)
	defer cancel()
	if s.groupIO != nil {
		wg.Go(func() { s.groupIO.DialAhead(dialling) })
	}
	s.engine.Workers().AwaitDialled(dialling)
	m.stops.Survey(mirror)
	wg.Wait()
}

// AwaitsSource reports whether a Lockstep in front of a mirror's source has yet to stop a partition for a switch. A start
// could only wait for that. It asks no cluster.
func (m *Manager) AwaitsSource(mirror, topic string, partition int32) bool {
	s := m.source(mirror)
	if s == nil {
		return false
	}
	theirs := cmp.Or(s.o.SourceLedger, s.followed())
	return theirs != nil && theirs.Partition(topic, partition).Prepared() && theirs.Fresh()
}
