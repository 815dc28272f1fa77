package check

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

// Reach connects to a cluster, and returns the client together with the cluster's id and brokers. For common mistakes, the returned error
// includes a remedy.
func Reach(ctx context.Context, opts []kgo.Opt) (*kgo.Client, kadm.Metadata, error) {
	cl, meta, err := reach(ctx, opts)
	if err != nil {
		punctuation, remedy := connectionRemedy(err)
		return nil, meta, fmt.Errorf("%w%s", err, punctuation.around(remedy))
	}
	return cl, meta, nil
}

// reach is like [Reach], but its error has no remedy.
func reach(ctx context.Context, opts []kgo.Opt) (*kgo.Client, kadm.Metadata, error) {
	cl, err := kgo.NewClient(append(opts, kgo.RetryTimeout(connectTimeout), kgo.DialTimeout(connectTimeout/2))...)
	if err != nil {
		return nil, kadm.Metadata{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	meta, err := ask.Topics(ctx, cl)
	if err != nil {
		defer cl.Close()
		return nil, meta.Metadata, err
	}
	return cl, meta.Metadata, nil
}
