//go:build long

package main

import (
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/sim"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func TestSimFreshWithZeroLoss(t *testing.T) {
	world.Require(t)
	sim.ZeroLoss(execute).Fresh(t, 100)
}
