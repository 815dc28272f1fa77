package zeroloss

import (
	"cmp"
	"slices"
)

// Acks0Client identifies a client that writes to a zero_loss topic with acks=0, so that status and failover reports can warn about it. Such
// writes are not protected, because they get no response that a front could hold.
type Acks0Client struct {
	Client string `json:"client"`
	Topic  string `json:"topic"`
}

// Compare orders by client, and then by topic.
func (a Acks0Client) Compare(b Acks0Client) int {
	return cmp.Or(cmp.Compare(a.Client, b.Client), cmp.Compare(a.Topic, b.Topic))
}

// Acks0Clients returns the clients with acks=0 that the fronts have reported in the journal, together with the clients in own. The result
// is sorted.
func (s *State) Acks0Clients(own []Acks0Client) []Acks0Client {
	all := slices.Clone(own)
	for _, w := range s.Fronts {
		all = append(all, w.Acks0...)
	}
	slices.SortFunc(all, Acks0Client.Compare)
	return slices.Compact(all)
}
