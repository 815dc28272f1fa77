// Package sim tests the whole product in virtual time, while clients run and faults are injected. It plays random histories. A history is a
// test scenario written as one line of text, such as
//
//	peer pair: freeze front-1 8000; wait 300; lose; switch
//
// The function verbs in steps.go lists the steps. The words before the colon are the setting, which says what is installed:
//
//	peer     a second Lockstep in front of the old cluster, which mirrors in the opposite direction
//	sites    with peer: one installation at both sites instead, so that either site can be lost
//	pair     two instances at each site instead of one
//	brokers  three brokers in each cluster instead of one
//	far      a delay of 10 ms between the sites, in each direction
//	zero     with sites: zero_loss for all topics except the application's output
//	goon     with zero: without_standby is go_on
//	txn      with zero: zero_loss protects all topics, and transactions
//	waves    with sites: the readers, the application and the transactional producers are each a wave
//	same     same_offsets, so that topics are filled and can be detached
//
// With the word rash, a second, hasty operator runs each command as soon as Lockstep suggests it. With the word pipes, two pipelines copy
// the topic events without transactions, one with each group protocol.
//
// These words configure the clients:
//
//	acks1    an additional producer writes with acks=1, and never retries
//	packed   producers compress with gzip, lz4 or snappy, and the idempotent producer sends bursts of small batches
//	hasty    Produce requests time out after 1 s, and the idempotent producer gives up on a record after 5 s
//	kip848   the readers and the application have group.protocol=consumer
//
// These clients run throughout, and connect through a load balancer: an idempotent producer, two transactional producers, a consumer group
// with two members (the readers), a share group with two members, and an exactly-once application. After the last step, the faults end, and
// a simulated operator follows Lockstep's advice. A final audit then checks the following rules. In them, a loss is a failover from a
// cluster that was lost.
//
//  1. Lockstep is ready again, every topic accepts writes, and the destination has the same records at the same offsets as the source.
//  2. Each acknowledged record exists once, at its offset. The exception is a record within a loss of which the verdict and the failover's
//     report had warned. Such a record may have been restored from an export, or have been wiped with the lost cluster's disks. This
//     includes records that the former source acknowledges after the clients have left it. A loss removes only the end of a log.
//  3. No aborted record is visible or exported. Both groups have received every record, and the application has transformed every input
//     once. After each loss, the application may repeat the inputs whose committed offsets the surviving cluster didn't have.
//  4. No client has received a fatal error.
//  5. With zero_loss, a topic has every record that was acknowledged or that either group has received, if the verdict had called the topic
//     protected or the report has called it whole. Only commits may be lost, and only if the report has named their topic.
//  6. If the verdict or the report has given that guarantee for transactions at every loss, each transaction is complete or absent, no
//     acknowledged commit is missing, and the application has exactly one output for each input.
//  7. No client has seen an end offset, a committed offset or its position decrease, except by the records that a loss has removed.
//  8. With two sites, the readers have received no record twice unless there was a fault. A static member stays in its group through each
//     planned switch. Its earlier group generation stays fenced, and its successor fences it.
//  9. Each pipeline has an output for every input. Neither a failover nor a planned switch has made a coordinator reject a pipeline as a
//     member.
//
// These rules are checked while the history runs:
//
//   - Each command that Lockstep suggests works at the first try, and so does a switch that Lockstep has called ready.
//   - Each bound on the loss that a verdict shows is true at that moment.
//   - No export contains a record that the cluster in use has.
//   - No verdict says that a cluster refuses clients, because the clusters are configured alike.
//   - A record that was written directly to the brokers during a planned switch is readable afterwards. Otherwise the report warns of the
//     record, and doesn't claim that nothing is missing.
//
// Each permitted exception to a rule is called an excuse, and has a name. An excuse applies only to specific records, and to the fault that
// explains them. With V=1, a run prints how often each excuse was used.
//
// A history's text determines everything that happens. A word such as @7 before the colon selects a different order of the goroutines. The
// tests are in cmd/internal/test/plays. These variables control `make test-sim`:
//
//	SIM_COUNT     the number of histories, or with SIM_HISTORY the number of goroutine orders
//	SIM_SEED      the first seed; by default it comes from the clock
//	SIM_WITH      words of the setting or steps that each new history must have, such as "zero waves die"
//	SIM_HISTORY   histories to replay, one on each line, instead of new ones
//	SIM_PARALLEL  how many histories run at once
//	SIM_SHRINK    how many runs may be spent on shortening a history, for each kind of failure
//	SIM_LOG       the instances' log level; if it is set, the clients write logs too
//
// If LOCKSTEP_KEEP_LOGS names a folder, the files of failed histories are kept in that folder.
//
// The files:
//
//	generate.go, generate_sites.go  generate a history from a seed
//	run.go, site.go                 build the installation, and run a history on it
//	clients.go, observations.go     the clients, and what they have sent and received
//	producers.go, zombies.go        the producers' settings, and fenced producers
//	shares.go                       the share group, and its rules
//	pipelines.go                    the pipelines, and their rules
//	members.go                      the rules for members of groups
//	steps.go, disaster.go           the steps that inject faults
//	ledger.go                       the steps that move, delete and rebuild the ledger
//	meddle.go                       changes made directly at the brokers during a switch
//	sites.go                        code for one installation at both sites
//	waves.go                        code for waves
//	zeroloss.go, transactions.go    code for zero_loss
//	operator.go, advice.go          the operator, who also checks that Lockstep's advice works
//	hasty.go                        the operator who runs suggested commands at once
//	bounds.go                       the rule for the verdict's bounds on the loss
//	offsets.go                      clients that monitor offsets, and their rule
//	losses.go, disturbances.go      which loss or fault explains an anomaly
//	audit.go                        the final audit
package sim
