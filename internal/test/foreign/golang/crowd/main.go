// Command crowd runs the clients of franz-go and sarama for package internal/test/crowd, which explains its arguments and
// events.
package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// library holds the calls in which the libraries differ.
type library interface {
	consume(ctx context.Context) error
	openProducer() error
	send(partition int32, value string, done func(offset int64, err error))
	begin() error
	end(commit bool) error
}

// crowd is what all clients share.
type crowd struct {
	events            *os.File
	bootstrap         []string
	partitions, burst int
	tick              time.Duration
	resting           atomic.Bool
}

// client is one application.
type client struct {
	*crowd
	lib                      library
	name, role, topic, group string
	next, aborts             int
	ticks                    <-chan time.Time
	unanswered               sync.WaitGroup
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	log.SetFlags(log.Lmicroseconds)
	logSarama()
	all := &crowd{
		events:     must(os.OpenFile(os.Args[1], os.O_WRONLY|os.O_APPEND, 0)),
		bootstrap:  strings.Split(os.Args[2], ","),
		partitions: must(strconv.Atoi(os.Args[3])),
		tick:       must(time.ParseDuration(os.Args[4] + "ms")),
		burst:      must(strconv.Atoi(os.Args[5])),
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, spec := range os.Args[6:] {
		s := strings.Split(spec, ",")
		c := &client{
			crowd: all,
			name:  s[0],
			role:  s[2],
			topic: s[3],
			group: s[4],
			next:  must(strconv.Atoi(s[5])),
			ticks: time.Tick(all.tick),
		}
		c.lib = map[string]library{"franz": &franz{client: c}, "sarama": &saramaClient{client: c}}[s[1]]
		run := c.lib.consume
		if c.group == "" {
			run = c.produce
		}
		running.Go(func() {
			if err := run(ctx); err != nil {
				c.say("DEAD", err)
			}
		})
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		all.resting.Store(lines.Text() == "rest")
	}
	cancel()
	running.Wait()
}

func (c *client) say(words ...any) {
	must(fmt.Fprintln(c.events, c.name, time.Now().UnixMilli(), strings.Join(strings.Fields(fmt.Sprintln(words...)), " ")))
}

func (c *client) produce(ctx context.Context) error {
	if err := c.lib.openProducer(); err != nil {
		return err
	}
	for ; ctx.Err() == nil; <-c.ticks {
		switch {
		case c.resting.Load():
			c.unanswered.Wait()
			c.say("IDLE", c.next)
			for c.resting.Load() && ctx.Err() == nil {
				<-c.ticks
			}
		case c.role == "txn":
			if err := c.transact(); err != nil {
				return err
			}
			c.next += 2 * c.burst
		default:
			c.sendBurst(c.next, time.Now(), func(_ int, ack string, err error) {
				if err != nil {
					c.say("ERR", err)
				} else {
					c.say(ack)
				}
			})
			c.next += c.burst
		}
	}
	return nil
}

func (c *client) sendBurst(first int, sent time.Time, answer func(n int, ack string, err error)) {
	partition := int32(first / c.burst % c.partitions)
	c.unanswered.Add(c.burst)
	for n := first; n < first+c.burst; n++ {
		value := fmt.Sprintf("%s %d %d", c.name, n, c.aborts)
		c.lib.send(partition, value, func(offset int64, err error) {
			answer(n, fmt.Sprintln("ACK", value, partition, offset, sent.UnixMilli()), err)
			c.unanswered.Done()
		})
	}
}

func (c *client) transact() error {
	for sent := time.Now(); ; c.aborts++ {
		if err := c.lib.begin(); err != nil {
			return err
		}
		acks, errs := make([]string, 2*c.burst), make([]error, 2*c.burst)
		keep := func(n int, ack string, err error) { acks[n-c.next], errs[n-c.next] = ack, err }
		c.sendBurst(c.next, sent, keep)
		<-c.ticks
		c.sendBurst(c.next+c.burst, sent, keep)
		c.unanswered.Wait()
		err := cmp.Or(errs...)
		if err == nil {
			err = c.lib.end(true)
		}
		if err == nil {
			for _, ack := range acks {
				c.say(ack)
			}
			return nil
		}
		c.say("ABORT", err)
		if err := c.lib.end(false); err != nil {
			return err
		}
	}
}
