package zeroloss

// These causes concern the state and configs of a topic's copy on the destination. The zero-loss journal doesn't contain these facts.
const (
	// mirroring has failed, the topic has failed over, or the source has a new topic of the same name
	NotMirrored Cause = "not_mirrored"
	Unclean     Cause = "unclean"     // the destination may elect a leader that lacks acknowledged records
	Undescribed Cause = "undescribed" // it is not known whether the destination allows unclean leader elections for the topic
)

// ConcernsCopy reports whether c is a problem with the topic's copy on the destination: the topic is not being mirrored, or an unclean
// leader election can't be ruled out there.
func (c Cause) ConcernsCopy() bool { return c == NotMirrored || c == Unclean || c == Undescribed }
