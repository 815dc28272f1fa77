package protocol

// MaxVersion returns the newest version of an API that was reviewed for the proxy, or -1 if the key is not in the API table. The codecs and
// the mirror's own requests use MaxVersion, so that a new version needs to be entered only in the table.
func MaxVersion(key int16) int16 {
	if a, ok := LookupAPI(key); ok {
		return a.Max
	}
	return -1
}
