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

// fetchDelay is the time by which the demo delays each of the primary's Fetch responses before it kills the primary.
const fetchDelay = 300 * time.Millisecond

// enableZeroLoss adds zero_loss to the instances' configuration files, and waits until the topic is protected. The demo can't begin with
// zero_loss, because the first stage pauses the mirror, and the clients would then be blocked.
func (s *installation) enableZeroLoss(ctx context.Context) error {
	for c := range s.instances {
		if err := os.WriteFile(s.configPath(c), s.configText(c, ", zero_loss: {topics: ["+topic+"]}"), 0o600); err != nil {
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

// delayPrimaryFetches delays all of the primary's Fetch responses from now on. It waits for a few delays, and returns partway through the
// next one. So the mirror lags when the caller kills the primary.
//
// Delaying the writes to the standby instead would not demonstrate zero loss. The standby's instance keeps running after the primary is
// killed, and would still write the records that it has already fetched.
func (s *installation) delayPrimaryFetches(ctx context.Context) {
	c := s.clusters[primary]
	c.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
		c.SleepControl(func() { time.Sleep(fetchDelay) })
		return nil, nil, false
	})
	backoff.Sleep(ctx, 4*fetchDelay+fetchDelay*2/3)
}
