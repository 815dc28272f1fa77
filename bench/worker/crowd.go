package main

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/raw"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// crowd opens many connections at once. Each tries until it has logged in and a broker has answered it, and stays open until the
// worker is told to end. peer.Crowd reads what it prints.
func crowd(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("crowd", flag.ExitOnError)
	to := f.String("to", "", "address of the front")
	ca := f.String("ca", "", "file with its certificate's authority")
	user := f.String("user", "", "name for SCRAM-SHA-512")
	password := f.String("password", "", "the lab's password, which is no secret")
	size := f.Int("size", 1, "number of connections")
	if err := f.Parse(args); err != nil {
		return err
	}
	login, err := raw.NewLogin(*ca, *user, *password)
	if err != nil {
		return err
	}
	first, err := login.Dial(ctx, *to) // derives the keys for all
	if err != nil {
		return err
	}
	_ = first.Close()
	try := func() error {
		c, err := login.Dial(ctx, *to)
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, func() { _ = c.Close() })
		return raw.AskBroker(ctx, c)
	}
	var all sync.WaitGroup
	var again atomic.Int64
	began := time.Now()
	fmt.Println("arriving")
	for range *size {
		all.Go(func() {
			err := try()
			if err != nil {
				again.Add(1)
			}
			for ; err != nil && ctx.Err() == nil; err = try() {
				fmt.Println(err)
				backoff.Sleep(ctx, time.Second)
			}
		})
	}
	all.Wait()
	if ctx.Err() == nil {
		fmt.Println("served", time.Since(began).Seconds(), again.Load())
	}
	<-ctx.Done()
	return nil
}
