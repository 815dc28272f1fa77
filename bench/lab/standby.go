package lab

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Standby returns a lab with the same source, whose destination has three brokers that notice a death as late as stock ones do.
// The caller calls end, and not Close.
func (l *Lab) Standby(ctx context.Context) (_ *Lab, end func(), err error) {
	props := patientReplicas(3)
	props["broker.session.timeout.ms"] = "9000"
	c, err := testkafka.Up(ctx, l.Dir, testkafka.Options{
		Name:    "standby",
		Brokers: 3,
		Heap:    "512m",
		LogRoot: l.logs,
		Logf:    l.Logf,
		Props:   props,
	})
	if err != nil {
		return nil, nil, fmt.Errorf("start the standby: %w", err)
	}
	site := *l
	site.Dest = c
	return &site, func() { remove(c) }, nil
}
