package mirror

import "context"

// ReadAhead does the part of a mirror's switch that needs no fence, for the partitions that run on this instance. It
// changes nothing, and only saves time behind the fence. It returns when it is done or ctx has ended.
func (m *Manager) ReadAhead(ctx context.Context, mirror string) {
	for _, s := range m.sources {
		if s.o.Name == mirror {
			s.engine.ReadAhead(ctx)
		}
	}
}
