package protocol

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// FeatureName is the supported feature, in version 1, by which a proxy identifies itself. A mirror requires it of a
// source that is itself a mirror, because it would otherwise read physical offsets (H18).
const FeatureName = "lockstep.proxy"

const errUnsupportedVersion = 35

// ApiVersionsOptions configures IntersectApiVersions. The zero value is right for clients.
type ApiVersionsOptions struct {
	// NoFeature leaves FeatureName out.
	NoFeature bool
	// Max raises the highest advertised version of single keys above the reviewed one. That is at the operator's risk,
	// because such a version may carry addresses or offsets that the proxy doesn't map. It must use the same request
	// header as the reviewed version.
	Max map[int16]int16
}

// IntersectApiVersions narrows a broker's ApiVersions answer to the reviewed versions. It drops keys that the table
// lacks, that are not meant for clients, or that have no version in common. From v3 it adds the feature FeatureName.
// All other fields stay, including finalized features and unknown tagged fields.
//
// version is the request's version. An answer with error 35 always has a v0 body.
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
		out = r.features(out, !opts.NoFeature)
	}
	if err := r.done(); err != nil {
		return nil, fmt.Errorf("ApiVersions answer v%d: %w", version, err)
	}
	return out, nil
}

// unsupportedVersion reports whether the answer is UNSUPPORTED_VERSION, which always has a v0 body.
func unsupportedVersion(body []byte) bool {
	return len(body) >= 2 && int16(binary.BigEndian.Uint16(body)) == errUnsupportedVersion
}

// features copies the tagged fields and adds FeatureName to tag 0, the
// supported features.
func (r *wireReader) features(out []byte, add bool) []byte {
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
		in.span(4)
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

// HasFeature reports whether an ApiVersions answer comes from a proxy (v3+; older
// answers can't tell).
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

// UnsupportedApiVersionsBody returns the answer to an ApiVersions request of an unknown version. It is a v0 body with
// error 35 that lists only the range of ApiVersions itself, so that the client can ask again (KIP-511). It needs a v0
// header.
func UnsupportedApiVersionsBody() []byte {
	a, _ := LookupAPI(KeyApiVersions)
	b := appendI16(nil, errUnsupportedVersion)
	b = appendI32(b, 1)
	b = appendI16(b, a.Key)
	b = appendI16(b, a.Min)
	return appendI16(b, a.Max)
}
