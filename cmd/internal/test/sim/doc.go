// Package sim plays random histories of the whole product in virtual time, with clients at work and things breaking.
// A history is one line of text, such as
//
//	peer pair: freeze front-1 8000; wait 300; lose; switch
//
// The function verbs in steps.go lists the steps. The words before the colon say what is installed:
//
//	peer     a Lockstep in front of the old cluster, for the way back
//	sites    with peer: one installation at both sites instead, so that either can be lost
//	pair     two instances at each site instead of one
//	brokers  three brokers in each cluster instead of one
//	far      10 ms between the sites, each way
//	zero     with sites: zero_loss for all topics but the application's output
//	goon     with zero: without_standby is go_on
//	txn      with zero: it protects all topics, and transactions
//	same     same_offsets, so that topics are filled and can be detached
//
// An idempotent producer, two transactional ones, a group of two readers, a share group of two and an exactly-once
// application run throughout, behind a load balancer. After the last step the faults end, and an operator follows Lockstep's advice. Then this must hold:
//
//  1. Everything has become ready again, and the cluster that follows has the same records at the same offsets.
//  2. Each acknowledged record is there once, at its offset. If it lies within a loss that verdict and report had named,
//     it may have come back from an export instead, or have gone with the lost cluster's disks. That covers what the
//     cluster that clients have left acknowledges.
//  3. No aborted record shows or is exported. Both groups have got every record, and the application has transformed every
//     input, exactly once unless a source was lost.
//  4. No client has got a fatal error.
//  5. With zero_loss, nothing that was acknowledged or that either group has got is missing from a topic that the verdict had
//     called protected, or that the report has called whole. Only commits are excepted, and only if the report has named their topic.
//  6. If they have said that of transactions at every loss, each is whole or absent, no acknowledged commit is missing, and the
//     application is exact.
//
// Each exception is an excuse with a name, and a run prints how often it was used.
//
// Steps and the network's delays follow from a history's text. The order of goroutines does not, so a race may need
// several replays. These variables steer `make test-sim`:
//
//	SIM_COUNT     the number of histories, or of replays
//	SIM_SEED      the first seed; by default it comes from the clock
//	SIM_HISTORY   histories to replay, one on each line, instead of fresh ones
//	SIM_PARALLEL  how many run side by side
//	SIM_SHRINK    how many runs may go into shrinking each kind of fault
//	SIM_LOG       the instances' log level; with it, the clients write logs too
//
// If LOCKSTEP_KEEP_LOGS names a folder, the files of failed histories stay there.
//
// The files:
//
//	generate.go, run.go, site.go   histories from a seed, and the installation that they run on
//	clients.go, journal.go         the clients, and what they were told
//	shares.go                      the share group, and its rules
//	steps.go, disaster.go          what breaks
//	sites.go                       what differs for one installation at both sites
//	zeroloss.go, transactions.go   what differs with zero_loss
//	operator.go                    the operator
//	audit.go                       the rules
package sim
