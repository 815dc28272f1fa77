// Package routing keeps each client, topic and group of a source on the cluster where its wave is. Package waves has the rules.
//
//   - layout.go gives each wave its front, and siblings.go has the fronts close what has moved with another wave or mirror.
//   - homes.go says on which cluster a topic or a group lives, and topic_claims.go decides that for a new topic.
//   - usage.go shares what the fronts have seen their clients use. By that, gates.go judges a switch, and propose.go proposes waves.
//   - moving_groups.go finds the groups that move with a wave, and offset_sync.go goes on copying their offsets in the topics that stay.
package routing
