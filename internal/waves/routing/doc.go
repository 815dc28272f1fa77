// Package routing keeps each client, topic and group of a source on the cluster that its wave uses. It carries out the decisions of the
// package [waves], which does no I/O.
//
//   - layout.go gives each wave its front. siblings.go makes the fronts refuse the topics and groups that have moved with another wave or
//     mirror.
//   - homes.go looks up which cluster a topic or a group belongs to, and topic_claims.go chooses the cluster for a new topic.
//   - usage.go stores in the ledger the topics and groups that the clients use. With this data, gates.go checks a switch, and propose.go
//     proposes waves.
//   - moving_groups.go finds the groups that move with a wave.
//   - offset_sync.go is for moved groups that still read topics of the source. It copies their committed offsets back to the source.
package routing
