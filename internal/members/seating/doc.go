// Package seating builds the running groups of one cluster on the other, by the rules of package seats.
//
//   - move.go keeps an attempt's seats like the groups, until the clients take them. join.go makes those of one group, and
//     keep_alive.go keeps them alive and commits through them. consumer_protocol.go gives them the consumer protocol, where their clients
//     have it.
//   - forecast.go finds the groups that would move without their members.
//   - clear.go removes seats and notes that nobody needs any more.
//   - timeouts.go stores the groups' long timeouts, which their seats need after a restart of all instances.
package seating
