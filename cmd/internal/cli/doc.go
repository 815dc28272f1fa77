// Package cli implements Lockstep's command line. Each verb (subcommand) is in a file that is named after the verb. If the verb belongs to
// a wider subject, the subject's name comes first, as in repair_late.go.
package cli
