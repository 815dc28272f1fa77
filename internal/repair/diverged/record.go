package diverged

import "github.com/lockstep-kafka/lockstep/internal/repair/writeback"

// Record is a diverged record as it was shown. Bytes are base64 in JSON; nil
// ones are null.
type Record struct {
	Offset    int64    `json:"offset"`
	Epoch     int32    `json:"epoch"`
	Timestamp int64    `json:"timestamp"` // ms
	Key       []byte   `json:"key"`
	Value     []byte   `json:"value"`
	Headers   []Header `json:"headers"`
	Origin    Origin   `json:"origin"`
	// Producer is missing for a producer without an id, for a mirrored record, and in the files of earlier releases.
	Producer *writeback.Producer `json:"producer,omitempty"`
}

// Header is one of a record's headers; both parts are base64 in JSON.
type Header struct {
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
}

// RecordOf returns r as an export holds it.
func RecordOf(r writeback.Record, origin Origin) Record {
	headers := make([]Header, len(r.Headers))
	for i, h := range r.Headers {
		headers[i] = Header{Key: []byte(h.Key), Value: h.Value}
	}
	return Record{
		Offset: r.Offset, Epoch: r.LeaderEpoch, Timestamp: r.Timestamp.UnixMilli(), Key: r.Key, Value: r.Value, Headers: headers,
		Origin: origin, Producer: r.Producer,
	}
}
