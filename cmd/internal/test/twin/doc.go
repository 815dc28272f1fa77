// Package twin looks for bugs in sequences of events that nobody has thought of. It performs random actions of clients and administrators
// twice: through a front, and on a plain cluster without Lockstep. Between the actions come switches, restarts, crashes, a stalled link, a
// lost source, and actions that go straight to the brokers. The package uses only Lockstep's command line and ports, so it can test any
// release. It checks four things:
//
//   - No client can tell the front from the plain cluster, except by the differences in [Allowed].
//   - A green verdict is true. A copy that is called ready is complete. Whatever is lost with the source was within the verdict's bounds,
//     and is mentioned in the switch's report.
//   - Advice works. A command that a message suggests succeeds, solves its problem, and never makes both clusters writable. A switch that
//     was called ready is not refused.
//   - While waves are on different clusters, an action on a topic or group of the other cluster either takes effect there or fails. A
//     response about such a topic or group is true.
//
// One test run is called a history. A history is one line of text, such as "peer: create alpha 1; switch; grow alpha; write alpha 1 3".
// series.go explains the words before the colon, and the function verbs in run.go lists the steps. The tests in virtual time are in
// cmd/internal/test/plays.
//
// These environment variables control the tests that generate histories, such as `make test-twin`:
//
//   - TWIN_HISTORY: histories to replay instead of generated ones, one on each line
//   - TWIN_SEED: the first seed, which by default comes from the clock
//   - TWIN_COUNT: the number of generated histories, or with TWIN_HISTORY the number of goroutine schedules
//   - TWIN_STEPS: the number of steps in each history
//   - TWIN_PARALLEL: how many histories run side by side on kfake
//   - TWIN_PATIENCE: how long to wait for an event that must happen, such as 20s
//   - TWIN_SHRINK: how many runs may be spent on shortening a failed history, for each kind of fault
//   - TWIN_COMMIT: a commit whose binary the tests in real time run instead of the current code
//   - TWIN_CONFIG: the only topic config that is compared, for a commit that changes other configs
//
// A life is a history of another kind, in which a standby goes through ordinary events without an operator ([Lives]). It runs only in
// virtual time. Its variables begin with LIFE_, and LIFE_EVENTS takes the place of TWIN_STEPS.
//
// If LOCKSTEP_KEEP_LOGS names a folder, the files of failed histories are kept in that folder.
//
// The files:
//
//   - series.go, generate.go, known.go: the ways to run histories, their generator, and the histories that find an old release's bugs
//   - machine.go, clusters.go: running Lockstep as a binary or in virtual time, and the three clusters
//   - installation.go, link.go: the Lockstep processes, and their links to the clusters
//   - client.go, actions.go, produce.go, share.go: the actions of clients and administrators
//   - snapshot.go, allowed.go: what a client can read from a cluster, and how two such snapshots are compared
//   - run.go, steps.go: the list of steps, and the clients' steps
//   - events.go, stray.go: the steps that disturb Lockstep, and the steps at the brokers that the clients don't use
//   - operator.go, switch.go: the simulated operator, who follows advice and runs switches
//   - waves.go, cross_cluster.go: the waves, and requests about topics and groups of the other cluster
//   - back.go, loss.go: the checks of a switch back without Lockstep at the old cluster, and the checks after a lost source
//   - life.go, life_series.go, life_generate.go: a life's state and its list of steps, the way to run lives, and their generator
//   - life_sites.go: the installation of a life
//   - life_clients.go, life_rights.go, life_brokers.go, life_machines.go, life_switch.go: a life's events
//   - life_verdict.go, life_logs.go, life_compare.go: the checks of the verdicts, of the logs, and of what the clusters have
//   - life_deleted.go, life_disasters.go, life_weight.go, life_announced.go: the checks of deleted topics, of a lost or wiped source, of
//     growth, and of certificates and ports
package twin
