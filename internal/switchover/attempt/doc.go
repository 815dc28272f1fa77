// Package attempt runs a switch through its states, on the instance that received the command. An attempt is one try of a switch. Its
// decision is the ledger write that either moves the clients or gives the switch up. The switch's fence is the time in which the fronts
// make requests wait.
//
// Each state of a switch is first stored in the ledger of one cluster, which leads the switch. The other cluster follows: it gets a copy of
// each state, if it has a ledger.
//
//   - admin_api.go translates the admin API's requests. check.go checks whether a switch would work, with package gates.
//     gate_undone_changes.go lists the changes that a switch back to a read-only source would undo. gate_bypass.go looks for producers that
//     bypass the fronts. status_checks.go caches the newest check.
//   - attempt.go goes through the states. acks.go checks the instances and waits for their acknowledgements. topics_touched.go reads the
//     clusters before the fence.
//   - cluster.go defines what each cluster does in an attempt. cluster_two_sites.go, cluster_peer.go and cluster_read_only.go implement the
//     three ways to reach the following cluster. cluster_follower.go handles the requests that arrive there.
//   - catch_up.go completes the copy on the cluster that the clients move to. prepared_failover.go lets partitions fail over after the
//     decision. topics_idle.go skips the topics that no client has written to. switch_back.go checks the cluster that the clients leave.
//   - completeness_compare.go and completeness_evidence.go compare all topics of the source with their copies. topics_unlisted.go adds the
//     topics that the source doesn't list. completeness_oldest.go checks where the copies begin. report_text.go puts the result into words.
//   - producers.go and producers_open_transactions.go move the transactional producers. waves_siblings.go handles the topics of other
//     mirrors that the moving clients read.
//   - members.go moves the members of consumer groups. members_check.go lists the groups whose members can't be moved.
//   - every_instance.go runs on every instance. It finishes the work of an instance that has died, and restarts mirroring into the cluster
//     that the clients have left.
package attempt
