// Package seating recreates the running consumer groups of one cluster on the other cluster, by the rules of package seats.
//
//   - move.go keeps the seats of a switch attempt in line with the running groups, until the clients take the seats over. join.go creates
//     the seats of one group. keep_alive.go sends the seats' heartbeats, and commits offsets as a seat. consumer_protocol.go upgrades seats
//     to the consumer protocol, if their clients use that protocol.
//   - forecast.go finds the groups that would move without their members.
//   - clear.go removes the seats and ledger notes that are no longer needed.
//   - timeouts.go stores the groups' long timeouts in the ledger, so that seats get the right timeouts even after a restart of all
//     instances.
package seating
