package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func TestAMistakeInTheFileLeavesTheInstanceWithinReach(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-1", 1)
		s.start()
		s.ready(1)
		for text, reaches := range map[string]bool{
			"mirors: []\nadmin:\n  # ours\n\n  ADDRESS\nlog: {}\n": true,
			"admin:\n  ADDRESS\nmirrors: [\n":                      true,
			"amdin:\n  ADDRESS\n":                                  false,
			"admin:\nADDRESS\n":                                    false,
			"admin:\n  ADDRESS\n  tokenfile: x\n":                  false,
		} {
			require.NoError(t, os.WriteFile(s.path, []byte(strings.Replace(text, "ADDRESS", `address: "`+siteAdmin+`"`, 1)), 0o600))
			if reaches {
				s.says("status", 0, "^! Lockstep would not start with this file.*line .*Ready to fail over")
			} else {
				s.says("status", exitFailed, "or name a running Lockstep with --admin")
			}
		}
	})
}
