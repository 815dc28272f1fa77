//go:build race

package e2e

// raceDetector is true if the tests run with the race detector. The executable under test is then built with the race detector too.
const raceDetector = true
