package ledger

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/url"

	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// heardNote holds the members of groups that an instance has heard, for a switch. Its subject is heard.INSTANCE.
var heardNote = Declare[Heard]("heard.*", PerInstance, "9952a59d")

// Heard is an instance's answer to a state of an attempt.
type Heard struct {
	Attempt int64 `json:"attempt"`
	Seq     int64 `json:"seq"` // in the ledger that leads the attempt
	Partial bool  `json:"partial,omitempty"`
	// Members is a list of [seats.Sighting] in JSON, compressed with gzip.
	Members []byte `json:"members,omitempty"`
}

// mostUnpacked is far above what a [seats.Roll] holds.
const mostUnpacked = 64 << 20

// Note makes an instance's note, with as many of the sightings as fit.
func (h Heard) Note(mirror, instance string, news seats.News) *Note {
	h.Partial = news.Partial
	for all := news.Sightings; ; all, h.Partial = all[:len(all)*3/4], true {
		var packed bytes.Buffer
		if len(all) > 0 {
			w := gzip.NewWriter(&packed)
			_ = json.NewEncoder(w).Encode(all) // neither these types nor a buffer can fail
			_ = w.Close()
		}
		h.Members = packed.Bytes()
		if n := heardNote.With(url.PathEscape(instance)).New(mirror, h); len(n.Value) <= MaxNoteBytes {
			return n
		}
	}
}

// Heard returns an instance's newest answer.
func (v *View) Heard(mirror, instance string) Heard {
	if h, _ := heardNote.With(url.PathEscape(instance)).Shared(v, mirror); h != nil { // one that can't be read answers nothing
		return *h
	}
	return Heard{}
}

// Sightings unpacks the members.
func (h Heard) Sightings() (all []seats.Sighting, _ error) {
	if len(h.Members) == 0 {
		return nil, nil
	}
	r, err := gzip.NewReader(bytes.NewReader(h.Members))
	if err == nil {
		err = json.NewDecoder(io.LimitReader(r, mostUnpacked)).Decode(&all)
	}
	if err != nil {
		return nil, fmt.Errorf("its list of groups' members can't be read: %w", err)
	}
	return all, nil
}
