// Package demo implements `lockstep demo`. It runs two Kafka clusters (kfake), an instance next to each cluster, a producer and a consumer
// in one process, and moves the clients between the clusters. Only the order of the events is scripted.
//
// installation.go starts the clusters and instances, traffic.go runs the clients, and count.go counts lost and duplicated records.
// stages.go has the demo's stages, and zeroloss.go prepares the last stage. screen.go and page.go show the progress in the terminal and in
// a browser.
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

// Width and Height are the columns and lines that the terminal needs for the full-screen display.
const (
	Width  = 80
	Height = 24
)

// Options configures a run of `lockstep demo`: its output, its duration, its ports, and the functions that start Lockstep.
type Options struct {
	Out io.Writer
	// Screen makes the demo redraw a full-screen display continually. Otherwise the demo prints a plain line for each event.
	Screen, Colour bool
	// Duration is the time over which the demo's stages are spread, after which Run returns. If it is 0, the stages take a minute, and
	// Lockstep then keeps serving until ctx ends.
	Duration time.Duration
	// Port is the front's port. The port below it and the 13 ports above it must be free too.
	Port int
	// Serve runs a Lockstep instance until ctx ends, and closes ready when the instance can serve clients. c was read from file, and the
	// instance reloads that file when it changes.
	Serve func(ctx context.Context, c *config.Config, file string, log io.Writer, ready chan<- struct{}) error
	// ClientOptions returns the options for a Kafka client that reads one cluster through a proxy. That client gets the same offsets as the
	// front's clients would, even if the front currently leads to the other cluster.
	ClientOptions func(ctx context.Context, d config.Destination, patience time.Duration) (opts []kgo.Opt, end func(), err error)
}

// demo is one run of `lockstep demo`. It holds the clusters and instances, the producer and the consumer, and the state that is displayed.
type demo struct {
	o            Options
	installation *installation
	clients      *clients
	began        time.Time

	mu    sync.Mutex
	state displayState
}

// Run runs the demo. It returns an error if a record was changed, moved to another offset or lost. A duplicate is an error too, unless the
// primary cluster has been killed. When ctx ends, Run finishes the current stage and still verifies the records.
func Run(ctx context.Context, o Options) (err error) {
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	d := &demo{o: o}
	d.state = d.initialState()
	ln, err := net.Listen("tcp", address(o.Port+pagePort))
	if err != nil {
		return fmt.Errorf("%w: give another port with --port", err)
	}
	defer ln.Close()
	d.installation = &installation{o: o}
	defer func() { err = errors.Join(err, d.installation.close(err != nil)) }()
	if err := d.installation.start(life); err != nil {
		return err
	}
	d.clients, err = newClients(d.state.Front)
	if err != nil {
		return err
	}
	defer d.clients.close()

	d.began = time.Now()
	defer d.servePage(ln)()
	var wg sync.WaitGroup
	showing, hide := context.WithCancel(life)
	wg.Go(func() { d.watchVerdict(showing) })
	for c := range d.state.Ends {
		wg.Go(func() { d.watchEnd(showing, c) })
	}
	wg.Go(func() { d.show(showing) })
	err = d.runStages(ctx)
	if err == nil && o.Duration == 0 && ctx.Err() == nil {
		d.updateState(func(s *displayState) { s.KeepsServing = true })
		<-ctx.Done()
	}
	hide()
	wg.Wait()
	return err
}

// sleepUntil waits until the given fraction of the demo's duration has passed. It returns false if ctx has ended.
func (d *demo) sleepUntil(ctx context.Context, share float64) bool {
	whole := cmp.Or(d.o.Duration, time.Minute)
	backoff.Sleep(ctx, time.Until(d.began.Add(time.Duration(share*float64(whole)))))
	return ctx.Err() == nil
}
