// Package acls selects the source's ACLs, plans the changes that bring the
// destination in step with them, and reads and writes ACLs on a cluster.
package acls
