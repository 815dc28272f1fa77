// Package plays has the tests that play histories of the simulation, the twin and the estates in virtual time. The targets of make
// build it so that each history replays exactly (internal/test/replay).
//
// With the race detector, which makes a history eight times slower, it plays only a few. Without, it plays the saved ones too. The
// tag stories adds the fixed ones, and the tag long fresh ones and many schedules.
package plays
