// Package twin looks for the stories that nobody thought of. It does random acts of clients and administrators twice,
// through a front and on a plain cluster. Between them it puts what happens to Lockstep: switches, restarts, crashes,
// a stalled link, a lost source and acts at the bare brokers. It knows Lockstep only by its command line and its
// ports, so it can try any release. It checks four things:
//
//  1. No client can tell the front from the plain cluster, but for the differences in [Allowed].
//  2. Green is true: a copy that is called ready is complete, and what a lost source takes with it was within the
//     verdict and is named in the report.
//  3. Advice works: a command that a message prints succeeds, ends its trouble, and never makes both clusters writable.
//     A switch that was called ready is not refused.
//  4. While waves are apart, an act on what lives on the other cluster takes effect there or fails, and an answer about
//     it is true.
//
// A history is one line of text, such as
//
//	peer: create alpha 1; switch; grow alpha; write alpha 1 3
//
// series.go explains the words before the colon, and the function verbs in run.go lists the steps. The tests in virtual
// time stand in cmd/internal/test/plays. These variables of the environment steer the tests of fresh histories, such as
// `make test-twin`:
//
//	TWIN_HISTORY   histories to replay, one on each line, instead of fresh ones
//	TWIN_SEED      the first seed; by default it comes from the clock
//	TWIN_COUNT     the number of fresh histories, or with TWIN_HISTORY that of schedules
//	TWIN_STEPS     the number of steps in each
//	TWIN_PARALLEL  how many run side by side on kfake
//	TWIN_PATIENCE  how long to wait for what must happen, such as 20s
//	TWIN_SHRINK    how many runs may go into shrinking each kind of fault
//	TWIN_COMMIT    a commit whose binary is tried instead of today's, by the tests in real time
//	TWIN_CONFIG    the only topic config that is compared, for a commit that changes others
//
// If LOCKSTEP_KEEP_LOGS names a folder, the files of failed histories stay there.
//
// The files:
//
//	series.go, generate.go, known.go   where histories are played, those of a seed, and those of an old release's faults
//	machine.go, clusters.go            a binary or virtual time, and the three clusters
//	site.go, link.go                   the Locksteps, and the links between them
//	client.go, acts.go, produce.go     what clients and administrators do; share.go has it for share groups
//	view.go, allowed.go                what a client can see, and how two views are compared
//	run.go, steps.go                   the list of steps, and those of clients
//	events.go, stray.go                what happens to Lockstep, and at the other cluster's brokers
//	operator.go, switch.go             the operator who follows advice, and who switches
//	waves.go, afar.go                  the waves, and acts and looks across both clusters
//	back.go, loss.go                   the judgements of a way back without a peer, and of a lost source
package twin
