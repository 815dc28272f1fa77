package check

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
)

// Reach returns a client of a cluster that has answered, with the cluster's id and brokers. Its errors have a remedy.
func Reach(ctx context.Context, opts []kgo.Opt) (*kgo.Client, kadm.Metadata, error) {
	cl, err := kgo.NewClient(append(opts, kgo.RetryTimeout(connectTimeout), kgo.DialTimeout(connectTimeout/2))...)
	if err != nil {
		return nil, kadm.Metadata{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	meta, err := ask.Topics(ctx, cl)
	if err != nil {
		defer cl.Close()
		return nil, meta.Metadata, explain(err)
	}
	return cl, meta.Metadata, nil
}
