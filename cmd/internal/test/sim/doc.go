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
//	waves    with sites: the readers, the application and the transactional producers are each a wave
//	same     same_offsets, so that topics are filled and can be detached
//
// With the word rash, a hasty operator runs each command the moment that Lockstep suggests it. With the word pipes, two
// pipelines copy the events without transactions, one with each group protocol.
//
// These say how the producers differ:
//
//	acks1    another one writes with acks=1, and never retries
//	packed   they compress with gzip, lz4 or snappy, and the idempotent one sends bursts of small batches
//	hasty    their requests time out after a second, and the idempotent one gives records up after five
//	kip848   the readers and the application have group.protocol=consumer
//
// An idempotent producer, two transactional ones, a group of two readers, a share group of two and an exactly-once
// application run throughout, behind a load balancer. After the last step the faults end, and an operator follows Lockstep's advice. Then this must hold:
//
//  1. Everything has become ready again, every topic takes writes, and the cluster that follows has the same records at the same offsets.
//  2. Each acknowledged record is there once, at its offset. If it lies within a loss that verdict and report had named,
//     it may have come back from an export instead, or have gone with the lost cluster's disks. That covers what the
//     cluster that clients have left acknowledges. A loss takes only the end of a log.
//  3. No aborted record shows or is exported. Both groups have got every record, and the application has transformed every
//     input once. Each loss may repeat those inputs whose offsets the surviving cluster lacked.
//  4. No client has got a fatal error.
//  5. With zero_loss, nothing that was acknowledged or that either group has got is missing from a topic that the verdict had
//     called protected, or that the report has called whole. Only commits are excepted, and only if the report has named their topic.
//  6. If they have said that of transactions at every loss, each is whole or absent, no acknowledged commit is missing, and the
//     application is exact.
//  7. No end, committed offset or position has gone back for a client, except by what a loss has taken.
//  8. At two sites, the readers have got no record twice without a fault. A static member outlasts each planned switch, its
//     zombie stays fenced, and its successor fences it.
//  9. Each pipeline has an output for every input. Neither a failover nor a planned switch has made it hear that it is no member.
//
// On the way, each command that Lockstep suggests must work at the first try, and so must a switch that it has called ready.
// Each bound that a verdict shows must hold at that moment, and no export may have a record that the cluster in use has.
// The clusters are alike, so no verdict may say that one of them refuses clients.
// A record that came past the fronts during a planned switch is there afterwards, or the report names it and gives no assurance.
//
// Each exception is an excuse with a name. It holds only for the records and the fault that explain it, and with V=1 a run
// prints how often it was used.
//
// A history's text decides all that happens, and a word such as @7 before the colon picks another order of the goroutines. The
// tests stand in cmd/internal/test/plays. These variables steer `make test-sim`:
//
//	SIM_COUNT     the number of histories, or with SIM_HISTORY that of schedules
//	SIM_SEED      the first seed; by default it comes from the clock
//	SIM_WITH      words of the setting or steps that each fresh history must have, such as "zero waves die"
//	SIM_HISTORY   histories to replay, one on each line, instead of fresh ones
//	SIM_PARALLEL  how many run side by side
//	SIM_SHRINK    how many runs may go into shrinking each kind of fault
//	SIM_LOG       the instances' log level; with it, the clients write logs too
//
// If LOCKSTEP_KEEP_LOGS names a folder, the files of failed histories stay there.
//
// The files:
//
//	generate.go, generate_sites.go histories from a seed
//	run.go, site.go                the installation that they run on
//	clients.go, journal.go         the clients, and what they were told
//	producers.go, zombies.go       how producers differ, and those that are fenced
//	shares.go                      the share group, and its rules
//	pipelines.go                   the pipelines, and their rules
//	members.go                     the rules for members of groups
//	steps.go, disaster.go          what breaks
//	meddle.go                      who goes past the fronts during a switch
//	sites.go                       what differs for one installation at both sites
//	waves.go                       what differs with waves
//	zeroloss.go, transactions.go   what differs with zero_loss
//	operator.go, advice.go         the operator, who holds Lockstep to its word
//	hasty.go                       the operator who can't wait
//	bounds.go                      the rule for the verdict's figures
//	offsets.go                     clients that watch offsets, and their rule
//	losses.go, weather.go          which loss or fault explains what
//	audit.go                       the rules
package sim
