package control

import "cmp"

// These are the states of a group's offset on which other code acts.
const (
	GroupSynced     = "synced"
	GroupMovedHere  = "moved_here"
	GroupGarbled    = "garbled_offset"
	GroupDeniedHere = "denied_destination"
	GroupRefused    = "refused"
	GroupShare      = "share_group"
)

// GroupStateText says in a few words why a [GroupOffset] has its state. It returns a state of a later release as it is.
func GroupStateText(state string) string {
	return cmp.Or(map[string]string{
		GroupSynced:                  "it is in step",
		"active_here":                "it has members on the destination",
		GroupMovedHere:               "it has committed on the destination",
		"stopped":                    "the partition has failed over",
		"not_mirroring":              "the partition is not being mirrored",
		"epoch_unknown":              "the leader epoch of its offset is not mirrored yet",
		"end_behind":                 "it has read records that are not mirrored",
		"output_behind":              "records that it wrote before its commit may not be mirrored",
		"before_begin":               "its offset lies before topics.begin_at",
		"no_offset":                  "it has no offset on the source",
		GroupGarbled:                 "its offset on the source is not valid",
		"denied_source":              "an ACL is missing on the source",
		GroupDeniedHere:              "an ACL is missing on the destination",
		"no_coordinator_source":      "its coordinator on the source does not answer",
		"no_coordinator_destination": "its coordinator on the destination does not answer",
		GroupRefused:                 "its coordinator has refused the commit",
		GroupShare:                   "it is a share group whose start offset can't be set",
	}[state], state)
}
