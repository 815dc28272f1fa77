package protocol

// MaxVersion returns the newest reviewed version of an API, or -1 for a key that
// the table lacks. Codecs and the mirror's own requests ask here, so that a new
// version is entered in the table alone.
func MaxVersion(key int16) int16 {
	if a, ok := LookupAPI(key); ok {
		return a.Max
	}
	return -1
}
