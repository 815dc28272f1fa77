// Package groupmove tidies up consumer groups after their clients have moved to another cluster.
//
// A member that has moved can't send LeaveGroup to its old coordinator, so that coordinator keeps the member for a session timeout, 45 s by
// default. During that time, the old coordinator refuses the offsets that Lockstep copies to it. And if the group moves back, its rebalance
// waits for its own former members (W16).
package groupmove
