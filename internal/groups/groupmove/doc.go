// Package groupmove tidies up consumer groups after their clients have moved to
// another cluster.
//
// A member that has moved can't say goodbye, so its old coordinator keeps it for a
// session timeout, 45 s by default. Meanwhile that coordinator refuses synced
// offsets, and a group that comes back waits for its own former members (W16).
package groupmove
