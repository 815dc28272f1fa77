package zeroloss

// These causes are about the copy itself, of which the journal knows too little.
const (
	NotMirrored Cause = "not_mirrored" // it has failed or failed over, or the source has a new topic of its name
	Unclean     Cause = "unclean"      // the destination may elect a leader that lacks what it has confirmed
	Undescribed Cause = "undescribed"  // the destination has not told whether it may
)

// OfCopy reports whether c is one of those.
func (c Cause) OfCopy() bool { return c == NotMirrored || c == Unclean || c == Undescribed }
