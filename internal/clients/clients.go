// Package clients defines how a front identifies a client. All parts of Lockstep that distinguish clients use this definition. The
// subpackages find out whether the clients will work on the other cluster, as README.md explains.
package clients

import "cmp"

// Client identifies a Kafka client of a front by its client id, host and TLS certificate. Connections that are equal in all of these count
// as one client.
type Client struct {
	Front   string `json:"front"` // the mirror for which the client's listener is configured
	ID      string `json:"id"`
	Host    string `json:"host"`
	Subject string `json:"subject,omitempty"` // the subject of the client's TLS certificate
}

// Compare orders clients by their ids.
func (c Client) Compare(o Client) int {
	return cmp.Or(cmp.Compare(c.ID, o.ID), cmp.Compare(c.Host, o.Host), cmp.Compare(c.Subject, o.Subject), cmp.Compare(c.Front, o.Front))
}
