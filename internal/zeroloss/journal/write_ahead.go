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

// Ahead writes entries that must be stored before something else is written. It has its own connection, so that they neither wait
// for a mark nor delay one. It is not safe for concurrent use.
type Ahead struct {
	cl     *kgo.Client
	leader *leader // nil until it is looked up
}

// NewAhead connects at the first write. The caller must close the result.
func (j *Journal) NewAhead() (*Ahead, error) {
	cl, err := transit.NewClient(append(slices.Clone(j.o.Client), kgo.ClientID(clientid.Journal), kgo.RequestRetries(0))...)
	if err != nil {
		return nil, fmt.Errorf("client for the journal: %w", err)
	}
	return &Ahead{cl: cl}, nil
}

// Close ends the connection.
func (a *Ahead) Close() { a.cl.Close() }

// Write returns when the broker has answered.
func (a *Ahead) Write(ctx context.Context, entries ...zeroloss.Entry) error {
	ctx, cancel := transit.WithTimeout(ctx, requestLimit)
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
