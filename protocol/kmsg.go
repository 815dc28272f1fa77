package protocol

import (
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// kmsgBody is any request or response type of the Kafka codec library kmsg. It has the methods that DecodeBody needs.
type kmsgBody interface {
	Key() int16
	MaxVersion() int16
	SetVersion(int16)
	ReadFrom([]byte) error
}

// DecodeBody decodes a request or response body with kmsg, for APIs where speed doesn't matter. It copies strings, but byte slices alias b.
// It refuses versions that are not in the API table, and ignores bytes after the last field. Like a broker, it refuses a request with a
// string of more than 32,767 bytes, unless the request is a Produce.
func DecodeBody(version int16, b []byte, into kmsgBody) error {
	a, ok := LookupAPI(into.Key())
	if !ok {
		return fmt.Errorf("%w %d", ErrUnknownAPI, into.Key())
	}
	if version < 0 || version > a.Max {
		return fmt.Errorf("%w: %s v%d, known up to v%d", ErrUnknownVersion, a.Name, version, a.Max)
	}
	into.SetVersion(version)
	if err := into.ReadFrom(b); err != nil {
		return fmt.Errorf("%s v%d, %d bytes: %w", a.Name, version, len(b), err)
	}
	request, isRequest := into.(kmsg.Request)
	if isRequest && hasLongString(request, len(b)) {
		return fmt.Errorf("%s v%d has a string of more than %d bytes", a.Name, version, math.MaxInt16)
	}
	return nil
}

// hasLongString reports whether a request of this size has a string that is too long for Kafka. kmsg decodes such a string, but then
// encodes the whole request as nil. The proxy would take that for "unchanged", and forward the parts that it meant to remove.
func hasLongString(request kmsg.Request, size int) bool {
	if size <= math.MaxInt16 || !request.IsFlexible() {
		return false // only a flexible version can express such a length
	}
	if request.Key() == KeyProduce {
		return false // the check would copy all records, and Produce is filtered with ProduceRequest instead of kmsg
	}
	return request.AppendTo(make([]byte, 0, size)) == nil
}
