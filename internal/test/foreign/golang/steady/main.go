// Command steady runs the steady clients of the libraries for Go. ../../steady.go explains the orders and the events.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
)

// library holds the calls in which the libraries differ. Each returns when its client is stopped, or with the error that
// makes an application begin again.
type library interface {
	produce(ctx context.Context) error
	transact(ctx context.Context) error
	repeat(ctx context.Context) error
	transform(ctx context.Context) error
	read(ctx context.Context) error
	plain(ctx context.Context) error
	end(ctx context.Context) (int64, error)
}

type client struct {
	name, role, bootstrap, input, topic, group, option string

	transactionalID   string
	partitions, burst int
	tick              time.Duration
	patient           bool

	login  login
	closed *atomic.Bool // the gates
	next   int
}

func main() {
	var closed atomic.Bool
	stop := map[string]context.CancelFunc{}
	logSarama := sync.OnceFunc(func() { sarama.Logger = log.New(os.Stderr, "", log.Lmicroseconds) })
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		switch w := strings.Fields(orders.Text()); w[0] {
		case "start":
			c := newClient(w, &closed)
			if c.inCrowd() {
				logSarama()
			}
			ctx, cancel := context.WithCancel(context.Background())
			stop[c.name] = cancel
			go c.run(ctx, os.Args[1])
		case "stop":
			stop[w[1]]()
		default:
			closed.Store(w[0] == "close")
		}
	}
}

// newClient takes the words of the order "start".
func newClient(w []string, closed *atomic.Bool) *client {
	return &client{
		name:            w[1],
		role:            w[2],
		bootstrap:       w[3],
		topic:           w[4],
		group:           w[5],
		option:          w[6],
		login:           login{mechanism: w[7], user: w[8], password: w[9], tls: trusting(w[10])},
		transactionalID: w[11],
		partitions:      integer(w[12]),
		tick:            time.Duration(integer(w[13])) * time.Millisecond,
		burst:           integer(w[14]),
		next:            integer(w[15]),
		patient:         w[16] == "true",
		input:           os.Args[2],
		closed:          closed,
	}
}

func integer(word string) int {
	n, err := strconv.Atoi(word)
	if err != nil {
		panic(err) // the test has written it from an integer
	}
	return n
}

func (c *client) run(ctx context.Context, name string) {
	defer c.say("STOPPED")
	var lib library = franz{c}
	switch name {
	case "sarama":
		lib = &saramaClient{client: c}
	case "kafka-go":
		lib = segmentio{c}
	}
	if c.inCrowd() {
		c.playInCrowd(ctx, lib.(crowdLibrary))
		return
	}
	if c.role == "latest" {
		if end, err := lib.end(ctx); err != nil {
			c.say("ERROR", err)
		} else {
			c.say("END", end)
		}
		return
	}
	play := map[string]func(context.Context) error{
		"produce":   lib.produce,
		"transact":  lib.transact,
		"repeat":    lib.repeat,
		"transform": lib.transform,
		"read":      lib.read,
		"share":     lib.read,
		"plain":     lib.plain,
		"pipeline":  lib.plain,
	}[c.role]
	for ctx.Err() == nil {
		if err := play(ctx); err != nil && ctx.Err() == nil {
			c.say("ERROR", err)
			time.Sleep(time.Second)
		}
	}
}

func (c *client) say(words ...any) {
	fmt.Println(c.name, strings.Join(strings.Fields(fmt.Sprintln(words...)), " "))
}

func (c *client) gate(step string) {
	own := map[string]string{"produce": "send", "pipeline": "send", "transact": c.option, "repeat": "begin", "transform": "offsets"}[c.role]
	if !c.closed.Load() || step != own {
		return
	}
	for c.say("WAITS"); c.closed.Load(); {
		time.Sleep(50 * time.Millisecond)
	}
}

func (c *client) number() string {
	c.next++
	c.say("SENT", c.next)
	return strconv.Itoa(c.next)
}

// twoPartitions returns the partitions to which the role "repeat" writes its next number.
func (c *client) twoPartitions() []int32 {
	return []int32{int32(c.next % c.partitions), int32((c.next + 1) % c.partitions)}
}

// told says how some records have fared.
func (c *client) told(err error, numbers ...string) {
	for _, n := range numbers {
		if err != nil {
			c.say("FAILED", n, err)
		} else {
			c.say("ACKED", n)
		}
	}
}
