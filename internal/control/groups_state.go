package control

import "cmp"

// These are the sync states of a group's offset that other code checks for. [GroupStateText] explains all states.
const (
	GroupSynced              = "synced"
	GroupMovedToDestination  = "moved_here"
	GroupGarbled             = "garbled_offset"
	GroupDeniedAtDestination = "denied_destination"
	GroupRefused             = "refused"
	GroupShare               = "share_group"
)

// GroupStateText explains the sync state of a group's offset in a few words. An unknown state, which comes from a later release, is
// returned unchanged.
func GroupStateText(state string) string {
	return cmp.Or(map[string]string{
		GroupSynced:                  "it is in step",
		"active_here":                "it has members on the destination",
		GroupMovedToDestination:      "it has committed on the destination",
		"stopped":                    "the partition has failed over",
		"not_mirroring":              "the partition is not being mirrored",
		"epoch_unknown":              "the leader epoch of its offset is not mirrored yet",
		"end_behind":                 "it has read records that are not mirrored",
		"output_behind":              "records that it wrote before its commit may not be mirrored",
		"before_begin":               "its offset lies before topics.begin_at",
		"no_offset":                  "it has no offset on the source",
		GroupGarbled:                 "its offset on the source is not valid",
		"denied_source":              "an ACL is missing on the source",
		GroupDeniedAtDestination:     "an ACL is missing on the destination",
		"no_coordinator_source":      "its coordinator on the source does not answer",
		"no_coordinator_destination": "its coordinator on the destination does not answer",
		GroupRefused:                 "its coordinator has refused the commit",
		GroupShare:                   "it is a share group whose start offset can't be set",
	}[state], state)
}
