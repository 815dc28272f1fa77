// Package writeback appends records from another history of a log to its STOPPED partition, each of them once. It serves
// `lockstep late append` and `lockstep diverged import`.
//
// [Written] knows what earlier runs have done, [Retries] what producers have sent again by themselves, and [Units] what
// belongs into one transaction. [Wait] lets the retries arrive that are still on their way.
package writeback
