package journal

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// AheadWriter stores the headers of producers' batches before the mirror copies the batches, so that a retry can be recognised after a
// failover. It writes to the same topic as [Journal.Write], the zero-loss journal, but has its own connection. So the two kinds of writes
// don't delay each other. It is not safe for concurrent use.
type AheadWriter struct {
	cl     *kgo.Client
	leader *leader // nil until the leader has been looked up
}

// NewAheadWriter returns a writer that connects at its first write. The caller must close the writer.
func (j *Journal) NewAheadWriter() (*AheadWriter, error) {
	cl, err := transit.NewClient(append(slices.Clone(j.o.Client), kgo.ClientID(clientid.Journal), kgo.RequestRetries(0))...)
	if err != nil {
		return nil, fmt.Errorf("client for the journal: %w", err)
	}
	return &AheadWriter{cl: cl}, nil
}

// Close ends the connection.
func (a *AheadWriter) Close() { a.cl.Close() }

// Write appends entries to the journal, and returns when the broker has responded.
func (a *AheadWriter) Write(ctx context.Context, entries ...zeroloss.Entry) error {
	ctx, cancel := transit.WithTimeout(ctx, requestTimeout)
	defer cancel()
	value, err := record{Entries: entries}.encode()
	if err != nil {
		return err
	}
	if a.leader == nil {
		broker, target, err := ask.Leader(ctx, a.cl, Topic, 0)
		if err != nil {
			return err
		}
		a.leader = &leader{broker: broker, target: target}
	}
	_, err = a.leader.produce(ctx, value)
	if err != nil {
		a.leader = nil
	}
	return err
}
