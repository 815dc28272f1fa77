package control

import "fmt"

// UnmirroredTopic describes a topic that is not being mirrored, with the reason. The admin API lists such topics for operators.
type UnmirroredTopic struct {
	Mirror string `json:"mirror"`
	Topic  string `json:"topic"`
	State  string `json:"state"`            // FAILED, EXCLUDED or UNSELECTED
	Reason string `json:"reason,omitempty"` // for the state FAILED, the cause in one word; "hidden" for a deleted topic's hidden copy
	Text   string `json:"text"`
	// Replaced is true if this instance has found that the source now has a different topic under this name. The ledger may not show that
	// yet, because the fact is stored only once all of the source's brokers agree.
	Replaced bool `json:"-"`
	// Passing is true if the cause is temporary, such as a broker's restart. The mirror soon retries.
	Passing bool `json:"-"`
}

// Topics lists the selected topics that are not being mirrored, as far as this instance knows, with the failed topics first. The list's
// length is limited, and omitted counts the topics that it leaves out.
func (s *Service) Topics(sel Selection) (rows []UnmirroredTopic, omitted int, err error) {
	match, err := sel.matcher(false)
	if err != nil {
		return nil, 0, err
	}
	all, omitted := s.o.UnmirroredTopics()
	rows = []UnmirroredTopic{}
	for _, t := range all {
		if match(t.Topic) && (sel.Mirror == "" || sel.Mirror == t.Mirror) {
			rows = append(rows, t)
		}
	}
	return rows, omitted, nil
}

// notMirroredError returns the error for a topic that is not in the ledger. The error includes the reason, if one is known.
func (s *Service) notMirroredError(topic, mirror string) *Error {
	rows, _ := s.o.UnmirroredTopics()
	for _, t := range rows {
		if t.Topic == topic && (mirror == "" || mirror == t.Mirror) {
			return &Error{
				Kind:   NotFound,
				Cause:  fmt.Sprintf("topic %s is not mirrored%s: it is %s", topic, byMirror(t.Mirror), t.State),
				Remedy: t.Text,
			}
		}
	}
	return &Error{
		Kind: NotFound, Cause: fmt.Sprintf("topic %s is not mirrored%s", topic, byMirror(mirror)),
		Remedy: "if it is new, wait a few seconds; otherwise check its name and topics.include",
	}
}
