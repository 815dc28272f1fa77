// Package switched inspects and rewrites Kafka requests, so that a front can move its running clients between two clusters.
//
//   - fence_requests.go classifies requests for the switch's fence, the time in which fronts make requests wait.
//   - return.go serves clients that have come back to the source from the destination.
//   - txn_pause.go distinguishes requests that begin a transaction from requests that continue one.
//   - producers.go lets transactional producers go on after a switch. producers_adopt.go registers their transactional ids on the new
//     cluster, and producers_rewrite.go rewrites their requests. producers_sequences.go learns their sequence numbers, if the switch could
//     not read them.
//   - members.go helps to keep members in their groups. It builds responses for requests that delay a heartbeat, and recognises Kafka
//     Connect's requests.
//   - producers_open_txn.go makes a producer abort if its transaction was left open. producers_coordinators.go queries which producer has
//     each transactional id.
package switched
