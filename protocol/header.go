package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// ParseRequestHeader returns these errors. With the first two, it still fills in as much of the header as it can.
var (
	// ErrUnknownAPI means that the key is not in the API table, so the header's length is unknown.
	ErrUnknownAPI = errors.New("unknown api key")
	// ErrUnknownVersion means that a message's version is outside the range that the proxy supports for its [API].
	ErrUnknownVersion = errors.New("api version is outside the reviewed range")
	// ErrHeader means that the header is malformed.
	ErrHeader = errors.New("bad header")
)

// RequestHeader is the decoded header of a Kafka request, in the header versions v0 to v2.
type RequestHeader struct {
	Key           int16
	Version       int16
	CorrelationID int32
	ClientID      []byte // aliases the frame, and is nil for null
	HeaderLen     int    // bytes of the frame before the body
}

// Name is the API's name, or "key 123".
func (h RequestHeader) Name() string {
	if a, ok := LookupAPI(h.Key); ok {
		return a.Name
	}
	return fmt.Sprintf("key %d", h.Key)
}

// ParseRequestHeader reads the header of frame, which doesn't include the 4-byte size.
//
// For an unknown key, it returns ErrUnknownAPI and sets only Key, Version and CorrelationID. For a version above those in the API table, it
// returns ErrUnknownVersion and a full header, parsed as in the newest known version. Kafka does the same for ApiVersions (KIP-511), whose
// response is then UnsupportedApiVersionsBody.
func ParseRequestHeader(frame []byte) (RequestHeader, error) {
	var h RequestHeader
	if len(frame) < 8 {
		return h, fmt.Errorf("%w: %d bytes, a request header has at least 8", ErrHeader, len(frame))
	}
	h.Key = int16(binary.BigEndian.Uint16(frame))
	h.Version = int16(binary.BigEndian.Uint16(frame[2:]))
	h.CorrelationID = int32(binary.BigEndian.Uint32(frame[4:]))
	a, ok := LookupAPI(h.Key)
	if !ok {
		return h, fmt.Errorf("%w %d", ErrUnknownAPI, h.Key)
	}
	if h.Version < 0 {
		return h, fmt.Errorf("%w: negative version %d of %s", ErrHeader, h.Version, a.Name)
	}
	r := wireReader{b: frame, off: 8}
	if a.RequestHeaderVersion(h.Version) >= 1 {
		// The client id has a non-compact length even in header v2.
		if id, ok := r.nullableString(); ok {
			h.ClientID = id
		}
	}
	if a.RequestHeaderVersion(h.Version) >= 2 {
		r.flex = true
		r.tags()
	}
	if r.err != nil {
		return h, fmt.Errorf("%w of %s v%d: %w", ErrHeader, a.Name, h.Version, r.err)
	}
	h.HeaderLen = r.off
	if h.Version > a.Max {
		return h, fmt.Errorf("%w: %s v%d, known up to v%d", ErrUnknownVersion, a.Name, h.Version, a.Max)
	}
	return h, nil
}

// AppendRequestHeader appends a request header. It encodes a nil clientID as null. key must be an API key that [LookupAPI] knows.
func AppendRequestHeader(dst []byte, key, version int16, correlationID int32, clientID []byte) []byte {
	dst = appendI16(dst, key)
	dst = appendI16(dst, version)
	dst = appendI32(dst, correlationID)
	a, _ := LookupAPI(key)
	hv := a.RequestHeaderVersion(version)
	if hv >= 1 {
		if clientID == nil {
			dst = appendNullStr(dst, false)
		} else {
			dst = appendStr(dst, clientID, false)
		}
	}
	if hv >= 2 {
		dst = append(dst, 0)
	}
	return dst
}

// AppendResponseHeader appends the correlation id and, in flexible versions, an empty section of tagged fields. An ApiVersions response
// never has that section, because the client doesn't yet know which versions the broker supports (KIP-511).
func AppendResponseHeader(dst []byte, key, version int16, correlationID int32) []byte {
	dst = appendI32(dst, correlationID)
	if a, _ := LookupAPI(key); a.ResponseHeaderVersion(version) >= 1 {
		dst = append(dst, 0)
	}
	return dst
}

// ParseResponseHeader reads the header of the response to a request of the given key and version. frame doesn't include the 4-byte size.
// headerLen includes the tagged fields.
func ParseResponseHeader(key, version int16, frame []byte) (correlationID int32, headerLen int, err error) {
	a, ok := LookupAPI(key)
	if !ok {
		return 0, 0, fmt.Errorf("%w %d", ErrUnknownAPI, key)
	}
	r := wireReader{b: frame}
	correlationID = r.i32()
	if a.ResponseHeaderVersion(version) >= 1 {
		r.flex = true
		r.tags()
	}
	if r.err != nil {
		return 0, 0, fmt.Errorf("%w of %s v%d's answer: %w", ErrHeader, a.Name, version, r.err)
	}
	return correlationID, r.off, nil
}
