// Package waves has the rules for moving the clients of one source at different times, as separate mirrors or waves. It does no I/O and
// reads no clock.
//
// The destination serves read-only copies of the topics that stay on the source, at the source's offsets. So a client that has moved can
// read every topic, and the switches only need the right order. A topic must move together with its writers, and no earlier than its
// readers.
//
//   - usage.go defines what the fronts observe of their clients, and usage_table.go collects a bounded number of these observations.
//   - conflicts.go uses the observations to check a switch, and to find the groups that move with the switch.
//   - selection.go assigns topics, groups and clients to the waves of a mirror.
//   - applications.go and connect.go group clients into applications, and plan.go proposes waves for the applications.
//   - rules.go defines how a front refuses requests for the topics and groups that have left the source.
//   - homes.go defines on which cluster a topic or a group can be changed, and refusals.go remembers the clients that were refused.
package waves
