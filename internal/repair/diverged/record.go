package diverged

import "github.com/lockstep-kafka/lockstep/internal/repair/writeback"

// Record is a diverged record in the JSON format of an export, with the offset and the leader epoch that clients saw. Byte slices are
// encoded as base64, and nil slices as null.
type Record struct {
	Offset    int64    `json:"offset"`
	Epoch     int32    `json:"epoch"`
	Timestamp int64    `json:"timestamp"` // in milliseconds
	Key       []byte   `json:"key"`
	Value     []byte   `json:"value"`
	Headers   []Header `json:"headers"`
	Origin    Origin   `json:"origin"`
	// Producer is missing for a producer without an id, for a mirrored record, and in the files of earlier releases.
	Producer *writeback.Producer `json:"producer,omitempty"`
}

// Header is a Kafka record header in the JSON format of an export. Its key and its value are encoded as base64.
type Header struct {
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
}

// RecordOf converts r to the format of an export.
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
