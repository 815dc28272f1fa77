package peer

import "github.com/lockstep-kafka/lockstep/bench/lab"

// StartSpin starts a process that keeps every CPU busy.
func StartSpin(l *lab.Lab) (*Process, error) { return start(l, "spin", l.Program("worker"), "spin") }
