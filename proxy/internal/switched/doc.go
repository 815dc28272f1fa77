// Package switched holds what a front must know about Kafka's requests to move its clients between two clusters.
//
//   - fence_requests.go sorts requests for the fence.
//   - return.go shows the source to clients that have been on the destination.
//   - txn_pause.go tells the requests that begin a transaction from those that go on with one.
//   - producers.go translates the producers that have come with a switch. producers_adopt.go takes their ids for them, and
//     producers_rewrite.go changes their requests. producers_sequences.go learns how far they have counted, if the switch could not.
//   - members.go has what keeps members in their groups: answers for a request in a heartbeat's way, and Connect's requests.
//   - producers_open_txn.go makes a producer abort whose transaction was left open. producers_coordinators.go tells it who holds each id.
package switched
