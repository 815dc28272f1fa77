package control

import "fmt"

// Topic is a topic that isn't mirrored, and why.
type Topic struct {
	Mirror string `json:"mirror"`
	Topic  string `json:"topic"`
	State  string `json:"state"`            // FAILED, EXCLUDED or UNSELECTED
	Reason string `json:"reason,omitempty"` // of FAILED, in one word
	Text   string `json:"text"`
	// Replaced says that the source surely has another topic under this name. The ledger notes that once all its brokers agree.
	Replaced bool `json:"-"`
	// Passing says that the cause ends by itself, as a broker's restart does. The mirror soon tries again.
	Passing bool `json:"-"`
}

// Topics returns the selected topics that this instance knows not to be mirrored, failed ones first. left counts
// further ones that the list omits.
func (s *Service) Topics(sel Selection) (rows []Topic, left int, err error) {
	match, err := sel.matcher(false)
	if err != nil {
		return nil, 0, err
	}
	all, left := s.o.Topics()
	rows = []Topic{}
	for _, t := range all {
		if match(t.Topic) && (sel.Mirror == "" || sel.Mirror == t.Mirror) {
			rows = append(rows, t)
		}
	}
	return rows, left, nil
}

// notMirrored returns the error for a topic that the ledger lacks, with the reason if one is known.
func (s *Service) notMirrored(topic, mirror string) *Error {
	rows, _ := s.o.Topics()
	for _, t := range rows {
		if t.Topic == topic && (mirror == "" || mirror == t.Mirror) {
			return &Error{
				Kind:   NotFound,
				Cause:  fmt.Sprintf("topic %s is not mirrored%s: it is %s", topic, by(t.Mirror), t.State),
				Remedy: t.Text,
			}
		}
	}
	return &Error{
		Kind: NotFound, Cause: fmt.Sprintf("topic %s is not mirrored%s", topic, by(mirror)),
		Remedy: "if it is new, wait a few seconds; otherwise check its name and topics.include",
	}
}
