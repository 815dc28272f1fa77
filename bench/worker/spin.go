package main

import (
	"context"
	"crypto/sha256"
	"runtime"
	"sync"
)

// spin stands for a machine's other work: it computes on one thread for each CPU.
func spin(ctx context.Context, _ []string) error {
	var all sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		all.Go(func() {
			for data := make([]byte, 1<<20); ctx.Err() == nil; {
				data[0] = sha256.Sum256(data)[0]
			}
		})
	}
	all.Wait()
	return nil
}
