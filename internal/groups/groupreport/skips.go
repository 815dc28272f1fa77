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

// WouldSkip words by how much an offset is ahead of the source's. It is the Error of such an [Offset], which every
// release shows.
func WouldSkip(n int64) string { return "would skip " + plural.Of(n, "record") }

// UnmarshalJSON fills in Skips. It refuses an unknown field, as the notes that hold an offset do.
func (o *Offset) UnmarshalJSON(value []byte) error {
	type fields Offset
	d := json.NewDecoder(bytes.NewReader(value))
	d.DisallowUnknownFields()
	if err := d.Decode((*fields)(o)); err != nil {
		return err
	}
	if o.Error != "" {
		_, _ = fmt.Sscanf(o.Error, "would skip %d", &o.Skips) // any other error skips nothing
	}
	return nil
}

var plainName = regexp.MustCompile(`\A[\w.:@/+=,-]{1,100}\z`)

// RewindCommand returns the command that sets groups back which would skip records. It names them if they are few and
// safe to type, because any client chooses its group's name. Without names it sets back all such groups.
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
