package crowd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// Options describe the real Kafka producers and consumers that a test runs, their topics, and how fast the producers write.
type Options struct {
	Clients    []Client
	Dir        string        // the folder for the files of the clients' processes
	Prefix     string        // the prefix of topics, groups and transactional ids
	Partitions int           // the number of partitions of each topic
	Tick       time.Duration // the time between two bursts of a producer
	Burst      int           // the number of records in a burst
	WaitLimit  time.Duration // the limit for each wait for the clients
}

// Crowd is a set of real Kafka producers and consumers that run during a test, together with the events that they have reported. The test
// uses it to check that no record is lost or duplicated when the clients move between clusters. It is not safe for concurrent use.
type Crowd struct {
	o       Options
	drivers *Drivers
	history *history
}

// New builds the programs in which the clients run, but doesn't start them.
func New(ctx context.Context, o Options) (*Crowd, error) {
	drivers, err := NewDrivers(ctx, o.Dir)
	if err != nil {
		return nil, err
	}
	return &Crowd{o: o, drivers: drivers, history: newHistory(o.Clients, o.Burst)}, nil
}

// Start starts all clients with the given bootstrap address. If Start is called again after Stop, the producers continue with their next
// record numbers.
func (c *Crowd) Start(bootstrap string) error {
	run := Run{Bootstrap: bootstrap, Partitions: c.o.Partitions, Tick: c.o.Tick, Burst: c.o.Burst}
	for _, cl := range c.o.Clients {
		s := Spec{Name: cl.name(), Library: cl.Library, Role: cl.Role, Topic: c.topic(cl.Topic)}
		if cl.produces() {
			s.First = c.history.producers[cl.name()].next
		} else {
			s.Group = c.o.Prefix + "-" + cl.group()
		}
		run.Clients = append(run.Clients, s)
	}
	if err := c.drivers.Start(run); err != nil {
		return err
	}
	return c.Write()
}

// Write lets the producers write again after Pause.
func (c *Crowd) Write() error {
	for _, p := range c.history.producers {
		p.idle = false
	}
	return c.drivers.SetWriting(true)
}

// Pause stops the producers from sending, and waits until they have received all outstanding responses. The producers stay connected.
func (c *Crowd) Pause(ctx context.Context) error {
	if err := c.drivers.SetWriting(false); err != nil {
		return err
	}
	return c.await(ctx, c.history.busyProducers)
}

// Stop ends the clients as a deployment would: producers flush, and consumers commit and leave.
func (c *Crowd) Stop(ctx context.Context) error {
	if err := c.Pause(ctx); err != nil {
		return err
	}
	if err := c.drivers.stopClients(); err != nil {
		return err
	}
	if err := c.await(ctx, c.drivers.runningClients); err != nil {
		return err
	}
	c.drivers.kill()
	return nil
}

// Close kills the clients.
func (c *Crowd) Close() { c.drivers.Close() }

// BeginMove records that a move of the clients to another cluster begins now. The clients' waits and aborts count towards this move until
// the next move begins.
func (c *Crowd) BeginMove() {
	c.history.moveStarts = append(c.history.moveStarts, time.Now().UnixMilli())
}

// AwaitProgress waits until the next three bursts of every producer are acknowledged, and every group has read them.
func (c *Crowd) AwaitProgress(ctx context.Context) error {
	now := time.Now().UnixMilli()
	return c.await(ctx, func() []string { return c.history.laggingClients(now, 3*c.o.Burst) })
}

// LatestMove returns the clients' waits, aborts and rejoins so far in the most recent move.
func (c *Crowd) LatestMove() Move { return *c.history.move(time.Now().UnixMilli()) }

// errStuck means that the clients did not reach an expected state within Options.WaitLimit.
var errStuck = errors.New("clients are stuck")

// await reads the clients' events until the function missing returns an empty list.
func (c *Crowd) await(ctx context.Context, missing func() []string) error {
	return await.Poll{Every: c.o.Tick / 2, Limit: c.o.WaitLimit}.For(ctx, func(context.Context) error {
		if err := c.drivers.ReadEvents(c.history.handleEvent); err != nil {
			return await.Permanent(err)
		}
		if open := missing(); len(open) > 0 {
			return fmt.Errorf("%w: %s", errStuck, strings.Join(open, "; "))
		}
		return nil
	})
}

// Tail returns the last errors that the clients reported, and the last lines of the libraries' own logs.
func (c *Crowd) Tail() string {
	return "--- what applications saw:\n" + last(c.history.errorEvents) + c.drivers.Tail()
}
