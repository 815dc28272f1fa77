package demo

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/verdict"
)

// lag is how late each write reaches the standby before the primary dies.
const lag = 150 * time.Millisecond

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
		err := s.api.Get(ctx, "/v1/verdict", nil, &v)
		if z := v.ZeroLoss; err == nil && (z == nil || len(z.Topics) == 0 || !z.Topics[0].Protected) {
			return errors.New("the topic is not protected")
		}
		return err
	})
}

// lagBehind delays the standby's writes for a while, and goes on doing so until end is called.
func (s *site) lagBehind(ctx context.Context) (end func()) {
	var over atomic.Bool
	c := s.clusters[standby]
	c.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) { //nolint:revive // kfake's order
		if over.Load() {
			c.DropControl()
		} else {
			c.SleepControl(func() { time.Sleep(lag) })
		}
		return nil, nil, false
	})
	backoff.Sleep(ctx, 6*lag)
	return func() { over.Store(true) }
}
