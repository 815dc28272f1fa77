package demo

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// lag is how late the mirror gets each answer of the primary before that dies.
const lag = 300 * time.Millisecond

// protect adds zero_loss to the instances' files, and waits until the topic is protected. The first act would stand still
// with that key, because it pauses the mirror.
func (s *site) protect(ctx context.Context) error {
	for c := range s.instances {
		if err := os.WriteFile(s.path(c), s.text(c, ", zero_loss: {topics: ["+topic+"]}"), 0o600); err != nil {
			return err
		}
	}
	return retry(ctx, func() error {
		var v verdict.Result
		if err := s.api.Get(ctx, "/v1/verdict", nil, &v); err != nil {
			return err
		}
		// The verdict lists no topic under ZeroLoss until the instance has reloaded its file. The demo has only one topic. It
		// is protected once the fronts hold its acknowledgements back until the standby has the records.
		if z := v.ZeroLoss; z == nil || len(z.Topics) == 0 || !z.Topics[0].Protected {
			return errors.New("the topic is not protected")
		}
		return nil
	})
}

// lagBehind delays all reading from the primary for the rest of its life, and returns between two of the mirror's reads. Late
// writes to the standby would prove nothing, because the mirror's instance there outlives the primary with those records.
func (s *site) lagBehind(ctx context.Context) {
	c := s.clusters[primary]
	c.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
		c.SleepControl(func() { time.Sleep(lag) })
		return nil, nil, false
	})
	backoff.Sleep(ctx, 4*lag+lag*2/3)
}
