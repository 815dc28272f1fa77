package main

import (
	"fmt"
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func playEstates(t *testing.T, first, count uint64) {
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			world.Run(t, world.Options{Main: execute}, func(w *world.World) { estate.Play(w, seed) })
		})
	}
}

func TestSimEstates(t *testing.T) { playEstates(t, 0, 2) }
