//go:build long

package main

import (
	"testing"

	"github.com/lockstep-kafka/lockstep/internal/test/sim"
	"github.com/lockstep-kafka/lockstep/internal/test/world"
)

func TestSimFresh(t *testing.T) {
	world.Require(t)
	sim.Series(execute).Fresh(t, 200)
}
