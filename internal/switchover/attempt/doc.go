// Package attempt takes a switch through its states, on the instance that took the command.
//
//   - admin_api.go translates the requests. check.go says whether a switch would work, with package gates. gate_undone_changes.go
//     names what a way back without a peer would undo, gate_bypass.go looks for writers past the fronts, and status_checks.go keeps the
//     newest check.
//   - attempt.go goes through the states. acks.go judges the instances and waits for them, and topics_touched.go reads the clusters before
//     the fence.
//   - side.go says what each cluster does in an attempt. side_two_sites.go, side_peer.go and side_read_only.go have the three kinds of
//     other side, and side_follower.go carries out the orders there.
//   - catch_up.go makes the cluster that clients go to complete, and prepared_failover.go lets its stops follow the decision.
//     topics_idle.go leaves out the topics that nobody has touched. switch_back.go checks the cluster that they leave.
//   - completeness_compare.go and completeness_evidence.go hold all topics of that cluster against their copies. topics_unlisted.go adds
//     those that it doesn't list, completeness_oldest.go looks at where the copies begin, and report_text.go tells the result.
//   - producers.go and producers_open_transactions.go carry the transactional producers over, and waves_siblings.go what the clients read
//     of other mirrors.
//   - members.go has the members of groups move along, and members_check.go names the groups whose members can't.
//   - every_instance.go runs on every instance. It finishes what a dead one has left, and starts the mirror on the side that clients have
//     left.
package attempt
