package protocol

import (
	"fmt"
	"slices"
)

// AddressFunc is a callback that returns the address which clients get in place of a broker's own, or false to keep the broker's address.
// It is not called for a negative id or an empty host, which mean "no node".
type AddressFunc func(nodeID int32, host string, port int32) (newHost string, newPort int32, ok bool)

// RewriteAddresses maps every broker address in a response body and preserves all other bytes, including unknown tagged fields. It never
// writes to body. It returns a new slice if an address changed, and otherwise body itself.
//
// It deliberately keeps the controllers' addresses in DescribeCluster (endpoint type 2) and DescribeQuorum v2, and the applications' own
// endpoints in StreamsGroupHeartbeat and StreamsGroupDescribe.
//
// Use TailRewriter for a large Fetch response, which should not be buffered.
func RewriteAddresses(key, version int16, body []byte, f AddressFunc) ([]byte, error) {
	a, ok := LookupAPI(key)
	if !ok || !a.Has(TouchAddresses) {
		return body, nil
	}
	out, err := rewriteAddresses(a, version, body, f)
	if err != nil {
		return nil, fmt.Errorf("rewrite addresses in %s v%d: %w", a.Name, version, err)
	}
	return out, nil
}

func rewriteAddresses(a API, version int16, body []byte, f AddressFunc) ([]byte, error) {
	p := addressPatcher{r: wireReader{b: body, flex: a.Flexible(version)}, f: f}
	r := &p.r
	switch a.Key {
	case KeyMetadata:
		p.metadata(version)
	case KeyFindCoordinator:
		p.coordinators(version)
	case KeyDescribeCluster:
		if !p.describeCluster(version) {
			return body, r.err
		}
	default:
		shape, tagged := endpointShape(a.Key, version)
		if shape == nil {
			return body, nil
		}
		var s skimmer
		s.start(shape)
		n, done, err := s.feed(body)
		if err == nil && !done {
			err = ErrShort
		}
		if err != nil {
			return nil, fmt.Errorf("at byte %d of %d: %w", n, len(body), err)
		}
		t, err := parseTail(body[n:], tagged)
		if err != nil {
			return nil, err
		}
		if !t.mapWith(f) {
			return body, nil
		}
		return t.appendTo(slices.Clone(body[:n])), nil
	}
	if r.err != nil {
		return nil, r.err
	}
	return p.finish(), nil
}

// addressPatcher is a parser that copies a response body and replaces the brokers' addresses in the copy, so that clients connect to the
// proxy.
type addressPatcher struct {
	r      wireReader
	f      AddressFunc
	out    []byte
	copied int // the number of bytes of r.b that have been copied to out or replaced
}

// patchAddress reads a broker's node id, host and port. If p.f returns another address for that broker, patchAddress writes the new address
// to p.out.
func (p *addressPatcher) patchAddress() {
	r := &p.r
	id := r.i32()
	at := r.off
	host, ok := r.nullableString()
	port := r.i32()
	if r.err != nil {
		return
	}
	if !ok || id < 0 || len(host) == 0 {
		// A null or empty host and a negative id all mean "no node".
		return
	}

	h, n, mapped := p.f(id, string(host), port)
	if !mapped || (h == string(host) && n == port) {
		// The address stays as it is, so nothing needs to be copied for it.
		return
	}

	if p.out == nil {
		p.out = make([]byte, 0, len(r.b)+64)
	}
	p.out = append(p.out, r.b[p.copied:at]...)
	p.out = appendStr(p.out, h, r.flex)
	p.out = appendI32(p.out, n)
	p.copied = r.off
}

func (p *addressPatcher) finish() []byte {
	if p.out == nil {
		return p.r.b
	}
	return append(p.out, p.r.b[p.copied:]...)
}

// endpoint is one broker's address in the NodeEndpoints of a response (KIP-951), decoded so that the proxy can replace the host and port.
type endpoint struct {
	id, port int32
	host     string
	rack     []byte // nil for null
	tags     Tags
}

// responseTail is the decoded end of a Produce, Fetch, ShareFetch or ShareAcknowledge response: the brokers' addresses (NodeEndpoints) and
// the top-level tagged fields. The proxy decodes only this part to replace the addresses.
type responseTail struct {
	tagged    bool // the endpoints are in tag 0; otherwise they are a plain array before the tagged fields
	found     bool // the response has an array of endpoints
	endpoints []endpoint
	// before holds the tagged fields that precede the endpoints' field. The endpoints have tag 0, so normally no field precedes them.
	before Tags
	after  Tags
	last   uint32 // the highest tag in the response
}

func parseTail(b []byte, tagged bool) (t responseTail, err error) {
	r := wireReader{b: b, flex: true}
	t.tagged = tagged
	if !tagged {
		t.endpoints, t.found = readEndpoints(&r)
	}
	for range r.tagCount() {
		tag, data, raw := r.tag()
		if r.err != nil {
			break
		}
		t.last = max(t.last, tag)
		switch {
		case tagged && tag == 0 && !t.found:
			in := wireReader{b: data, flex: true}
			t.endpoints, t.found = readEndpoints(&in)
			if err := in.done(); err != nil {
				return t, fmt.Errorf("node endpoints: %w", err)
			}
		case t.found || !tagged:
			t.after.add(raw)
		default:
			t.before.add(raw)
		}
	}
	return t, r.done()
}

func readEndpoints(r *wireReader) (es []endpoint, found bool) {
	n, ok := r.arrayLen(11)
	if !ok {
		return nil, false
	}
	for range n {
		var e endpoint
		e.id = r.i32()
		e.host = string(r.str())
		e.port = r.i32()
		if rack, ok := r.nullableString(); ok {
			e.rack = rack
		}
		e.tags = r.tags()
		if r.err != nil {
			return nil, false
		}
		es = append(es, e)
	}
	return es, true
}

// mapWith replaces each endpoint's address with the address that f returns, and reports whether any address changed.
func (t *responseTail) mapWith(f AddressFunc) (changed bool) {
	for i := range t.endpoints {
		e := &t.endpoints[i]
		if e.id < 0 || e.host == "" {
			continue
		}
		if h, p, ok := f(e.id, e.host, e.port); ok && (h != e.host || p != e.port) {
			e.host = h
			e.port = p
			changed = true
		}
	}
	return changed
}

func (t *responseTail) appendTo(dst []byte) []byte {
	n := t.before.Count + t.after.Count
	if !t.tagged {
		dst = appendEndpoints(dst, t.endpoints)
	} else if t.found {
		n++
	}
	dst = appendUvarint(dst, uint32(n))
	dst = append(dst, t.before.Raw...)
	if t.tagged && t.found {
		content := appendEndpoints(nil, t.endpoints)
		dst = appendUvarint(dst, 0)
		dst = appendUvarint(dst, uint32(len(content)))
		dst = append(dst, content...)
	}
	return append(dst, t.after.Raw...)
}

func appendEndpoints(dst []byte, es []endpoint) []byte {
	dst = appendCount(dst, len(es), true)
	for _, e := range es {
		dst = appendI32(dst, e.id)
		dst = appendStr(dst, e.host, true)
		dst = appendI32(dst, e.port)
		if e.rack == nil {
			dst = appendNullStr(dst, true)
		} else {
			dst = appendStr(dst, e.rack, true)
		}
		dst = e.tags.appendTo(dst)
	}
	return dst
}
