package protocol

// endpointControllers is the endpoint type of a DescribeCluster response (v1+) that lists controllers instead of brokers (KIP-919).
const endpointControllers int8 = 2

// describeCluster rewrites the brokers' addresses in a DescribeCluster response. It returns false if the response lists controllers.
// Controllers have no port at the proxy, so the client must connect to them directly.
func (p *addressPatcher) describeCluster(version int16) bool {
	r := &p.r
	r.i32() // throttle
	r.i16() // error
	r.nullableString()
	if version >= 1 && r.i8() == endpointControllers {
		return false
	}
	r.str() // cluster id
	r.i32() // controller id
	n, _ := r.arrayLen(11)
	for range n {
		p.patchAddress()
		r.nullableString() // rack
		if version >= 2 {
			r.i8() // fenced
		}
		r.tags()
	}
	return true
}
