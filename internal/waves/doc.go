// Package waves has the rules for mirrors of one source whose clients move at different times. It does no I/O and reads
// no clock.
//
// The destination shows the topics that stay, read-only and at the source's offsets. So a client that has moved can read
// everything, and the mirrors need only an order: a topic moves with its writers, and no earlier than its readers.
//
//   - usage.go has what the fronts see, and usage_table.go collects it within bounds.
//   - conflicts.go judges a switch by that, and says which groups move with it.
//   - selection.go says which wave of a mirror has a topic, a group or a client.
//   - applications.go and connect.go join clients to applications, and plan.go proposes their waves.
//   - rules.go says what a front refuses on the source after other mirrors have moved.
//   - homes.go says where a topic or a group can be changed, and refusals.go keeps who was refused.
package waves
