// Package demo tells Lockstep's story with everything in one process: two Kafka clusters (kfake), an instance next
// to each, a producer and a consumer. Nothing is staged but the order of events.
//
// site.go starts clusters and instances, traffic.go runs the clients, and count.go measures what they have lost.
// story.go has the acts, zeroloss.go prepares the last, and screen.go and page.go show them.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The screen needs a terminal of this size.
const (
	Width  = 80
	Height = 24
)

// Options of Run.
type Options struct {
	Out io.Writer
	// Screen draws one screen over and over. Otherwise each event gets a plain line.
	Screen, Colour bool
	// Duration is the time that the story is spread over, after which Run returns. If it is 0, the story takes a minute,
	// and Lockstep then serves until ctx ends.
	Duration time.Duration
	// Port is that of the front. The one below it and the 13 above it must be free too.
	Port int
	// Serve runs a Lockstep until ctx ends, and closes ready when it can serve. It follows the file that c was read from.
	Serve func(ctx context.Context, c *config.Config, file string, log io.Writer, ready chan<- struct{}) error
	// Look returns the options of a client that sees a cluster as clients would, whether or not it has them.
	Look func(ctx context.Context, d config.Destination, patience time.Duration) (opts []kgo.Opt, end func(), err error)
}

type demo struct {
	o       Options
	site    *site
	clients *clients
	began   time.Time

	mu    sync.Mutex
	scene scene
}

// Run returns an error if a record has changed or moved, or was lost, or if one was doubled while the primary lived. When ctx
// ends, it finishes the step that is under way and counts all the same.
func Run(ctx context.Context, o Options) (err error) {
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	d := &demo{o: o}
	d.scene = d.firstScene()
	ln, err := net.Listen("tcp", address(o.Port+pagePort))
	if err != nil {
		return fmt.Errorf("%w: give another port with --port", err)
	}
	defer ln.Close()
	d.site = &site{o: o}
	defer func() { err = errors.Join(err, d.site.close(err != nil)) }()
	if err := d.site.start(life); err != nil {
		return err
	}
	d.clients, err = newClients(d.scene.Front)
	if err != nil {
		return err
	}
	defer d.clients.close()

	d.began = time.Now()
	defer d.servePage(ln)()
	var wg sync.WaitGroup
	showing, hide := context.WithCancel(life)
	wg.Go(func() { d.watchVerdict(showing) })
	for c := range d.scene.Ends {
		wg.Go(func() { d.watchEnd(showing, c) })
	}
	wg.Go(func() { d.show(showing) })
	err = d.tell(ctx)
	if err == nil && o.Duration == 0 && ctx.Err() == nil {
		d.change(func(s *scene) { s.Stays = true })
		<-ctx.Done()
	}
	hide()
	wg.Wait()
	return err
}

// until waits until a share of the story's time is over. It reports whether the story goes on.
func (d *demo) until(ctx context.Context, share float64) bool {
	whole := cmp.Or(d.o.Duration, time.Minute)
	backoff.Sleep(ctx, time.Until(d.began.Add(time.Duration(share*float64(whole)))))
	return ctx.Err() == nil
}
