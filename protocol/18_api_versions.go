package protocol

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// FeatureName is the supported feature that Lockstep's proxy adds to ApiVersions responses to identify itself. The feature's version is 1.
// If a mirror's source is itself a copy, the mirror requires this feature of the source. Without the proxy, the mirror would read the
// brokers' own offsets instead of those that clients see (H18).
const FeatureName = "lockstep.proxy"

const errUnsupportedVersion = 35

// ApiVersionsOptions configures how IntersectApiVersions rewrites a broker's ApiVersions response for a client of the proxy. The zero value
// is right for ordinary clients.
type ApiVersionsOptions struct {
	// NoFeature leaves FeatureName out.
	NoFeature bool
	// Max maps an API key to the highest version to advertise, where that should exceed the versions that the proxy is known to handle.
	// That is at the operator's risk, because a newer version may carry addresses or offsets that the proxy doesn't translate. The newer
	// version must use the same request header as the highest known one.
	Max map[int16]int16
}

// IntersectApiVersions narrows a broker's ApiVersions response to the versions that were reviewed for the proxy. It drops the keys that are
// not in the API table, that are not meant for clients, or that have no version in common. From v3 it adds the feature FeatureName. All
// other fields stay, including finalized features and unknown tagged fields.
//
// version is the request's version. A response with error 35 always has a v0 body.
func IntersectApiVersions(body []byte, version int16, opts ApiVersionsOptions) ([]byte, error) {
	if unsupportedVersion(body) {
		version = 0
	}
	a, _ := LookupAPI(KeyApiVersions)
	r := wireReader{b: body, flex: a.Flexible(version)}
	out := make([]byte, 0, len(body)+len(FeatureName)+16)
	out = appendI16(out, r.i16())
	n, _ := r.arrayLen(6)
	keys := make([]byte, 0, 7*n)
	kept := 0
	for range n {
		key := r.i16()
		least := r.i16()
		most := r.i16()
		tags := r.tags()
		if r.err != nil {
			break
		}
		a, ok := LookupAPI(key)
		if !ok || !a.Advertised() {
			continue
		}
		least = max(least, a.Min)
		most = min(most, max(a.Max, opts.Max[key]))
		if least > most {
			continue
		}
		keys = appendI16(keys, key)
		keys = appendI16(keys, least)
		keys = appendI16(keys, most)
		if r.flex {
			keys = tags.appendTo(keys)
		}
		kept++
	}
	out = appendCount(out, kept, r.flex)
	out = append(out, keys...)
	if version >= 1 {
		out = appendI32(out, r.i32()) // throttle
	}
	if r.flex {
		out = r.copyFeatures(out, !opts.NoFeature)
	}
	if err := r.done(); err != nil {
		return nil, fmt.Errorf("ApiVersions answer v%d: %w", version, err)
	}
	return out, nil
}

// unsupportedVersion reports whether the response has the error UNSUPPORTED_VERSION, which always comes in a v0 body.
func unsupportedVersion(body []byte) bool {
	return len(body) >= 2 && int16(binary.BigEndian.Uint16(body)) == errUnsupportedVersion
}

// copyFeatures appends the response's tagged fields to out. If add is set, it adds FeatureName to tag 0, the supported features.
func (r *wireReader) copyFeatures(out []byte, add bool) []byte {
	var all Tags
	var old []byte
	has := false
	for range r.tagCount() {
		tag, data, raw := r.tag()
		if r.err != nil {
			return out
		}
		if tag == 0 && add && !has {
			old, has = data, true
			continue
		}
		all.add(raw)
	}
	if !add {
		return all.appendTo(out)
	}
	// Copy the existing entries except FeatureName, which is present if the broker is itself a proxy.
	in := wireReader{b: old, flex: true}
	n := 0
	var entries []byte
	if has {
		n, _ = in.arrayLen(6)
	}
	count := 1
	for range n {
		start := in.off
		name := in.str()
		in.next(4)
		in.tags()
		if in.err == nil && string(name) != FeatureName {
			entries = append(entries, in.b[start:in.off]...)
			count++
		}
	}
	if err := in.done(); err != nil {
		r.fail(fmt.Errorf("supported features: %w", err))
		return out
	}
	content := appendCount(nil, count, true)
	content = append(content, entries...)
	content = appendStr(content, FeatureName, true)
	content = append(content, 0, 1, 0, 1, 0) // min, max, tags
	out = appendUvarint(out, uint32(all.Count)+1)
	out = appendUvarint(out, 0)
	out = appendUvarint(out, uint32(len(content)))
	out = append(out, content...)
	return append(out, all.Raw...)
}

// HasFeature reports whether an ApiVersions response comes from Lockstep's proxy. Only responses from v3 on can show that.
func HasFeature(body []byte, version int16) (bool, error) {
	if unsupportedVersion(body) {
		version = 0
	}
	resp := kmsg.NewPtrApiVersionsResponse()
	if err := DecodeBody(version, body, resp); err != nil {
		return false, err
	}
	for _, f := range resp.SupportedFeatures {
		if f.Name == FeatureName {
			return true, nil
		}
	}
	return false, nil
}

// UnsupportedApiVersionsBody returns the response to an ApiVersions request of an unknown version. The response is a v0 body with error 35,
// and needs a v0 header. It lists only the versions of ApiVersions itself, so that the client can retry with an older version (KIP-511).
func UnsupportedApiVersionsBody() []byte {
	a, _ := LookupAPI(KeyApiVersions)
	b := appendI16(nil, errUnsupportedVersion)
	b = appendI32(b, 1)
	b = appendI16(b, a.Key)
	b = appendI16(b, a.Min)
	return appendI16(b, a.Max)
}
