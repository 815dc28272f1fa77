package groupreport

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// WouldSkip returns the message for a group whose offset on the destination is n records ahead of its offset on the source. The message is
// stored in the Error field of an [UnsyncedOffset], so that older versions of Lockstep display it too.
func WouldSkip(n int64) string { return "would skip " + plural.Of(n, "record") }

// UnmarshalJSON decodes the offset, and parses Skips out of Error. It refuses unknown fields, as the decoding of the enclosing ledger note
// does. It decodes into a local type without methods, to avoid calling itself.
func (o *UnsyncedOffset) UnmarshalJSON(value []byte) error {
	type fields UnsyncedOffset
	d := json.NewDecoder(bytes.NewReader(value))
	d.DisallowUnknownFields()
	if err := d.Decode((*fields)(o)); err != nil {
		return err
	}
	if o.Error != "" {
		_, _ = fmt.Sscanf(o.Error, "would skip %d", &o.Skips) // Any other error text leaves Skips at 0.
	}
	return nil
}

var plainName = regexp.MustCompile(`\A[\w.:@/+=,-]{1,100}\z`)

// RewindCommand returns the command that rewinds groups which would skip records. The command lists the groups only if they are few and
// their names are safe to type into a shell, because any client can choose its group's name. Without a list, the command rewinds all such
// groups.
func RewindCommand(mirror string, groups []string) problem.Command {
	command := problem.Run("groups sync --all --rewind")
	if mirror != "" {
		command = command.With("--mirror", mirror)
	}
	if len(groups) > 5 || slices.ContainsFunc(groups, func(g string) bool { return !plainName.MatchString(g) }) {
		return command
	}
	return command.Each("--group", slices.Sorted(slices.Values(groups))...)
}
