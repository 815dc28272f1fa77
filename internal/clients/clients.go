// Package clients says who a front's client is, for all subjects that tell clients apart. The packages below it find out whether the
// clients will work on the other cluster, as README.md explains.
package clients

import "cmp"

// Client stands for the connections that a front can't tell apart.
type Client struct {
	Front   string `json:"front"` // the mirror that its listener names
	ID      string `json:"id"`
	Host    string `json:"host"`
	Subject string `json:"subject,omitempty"` // of its certificate
}

// Compare orders clients by their ids.
func (c Client) Compare(o Client) int {
	return cmp.Or(cmp.Compare(c.ID, o.ID), cmp.Compare(c.Host, o.Host), cmp.Compare(c.Subject, o.Subject), cmp.Compare(c.Front, o.Front))
}
