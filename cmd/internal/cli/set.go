package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
)

func setCommand() *cobra.Command {
	var to adminFlags
	var req control.SettingsRequest
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Change a mirror's speed limit, or follow unclean elections",
		Long: `Limit the bytes per second that a mirror fetches, or turn the support for the source's unclean leader elections on or off,
for a mirror or for some of its topics. A setting takes effect on all instances at once, and overrides the configuration until
you set it to config. If a partition is FAILED because the support was off, run lockstep recover afterwards.

` + exitCodes,
		Args: cobra.NoArgs,
		RunE: to.withClient(func(cmd *cobra.Command, c *admin.Client, _ []string) error {
			req.By = userAtHost()
			var got control.Settings
			if err := c.Post(cmd.Context(), "/v1/settings", req, &got); err != nil {
				return err
			}
			out := cmd.OutOrStdout()
			if asJSON {
				return printJSON(out, got)
			}
			word := map[bool]string{true: "on", false: "off"}
			var sentences []string
			switch limit := got.MaxBytesPerSecond; {
			case req.MaxBytesPerSecond == "":
			case limit == 0:
				sentences = append(sentences, fmt.Sprintf("Mirror %s has no limit on its speed.", got.Mirror))
			default:
				sentences = append(sentences,
					fmt.Sprintf("Mirror %s now runs with max_bytes_per_second: %s.", got.Mirror, config.Bytes(limit)))
			}
			if req.UncleanLeaderElection == "" {
				return newOutput(cmd, "%s", sentences[0]).flush()
			}
			sentences = append(sentences, fmt.Sprintf("The support for unclean leader elections is %s for mirror %s.",
				word[got.UncleanLeaderElection], got.Mirror))
			a := newOutput(cmd, "%s", strings.Join(sentences, " "))
			var topics remarkList
			for _, t := range slices.Sorted(maps.Keys(got.Topics)) {
				topics.add("topic "+t, "set to "+word[got.Topics[t]]+" apart from the mirror")
			}
			a.listRemarks(iconWarning, topics)
			return a.flush()
		}),
	}
	to.register(cmd)
	f := cmd.Flags()
	f.StringVarP(&req.Mirror, "mirror", "m", "", "the mirror")
	f.StringArrayVarP(&req.Topics, "topic", "t", nil, "only this topic; repeat it for several")
	f.StringVar(&req.UncleanLeaderElection, "unclean-leader-election",
		"", "true, false, or config; with config, a mirror follows the configuration and a topic follows its mirror")
	f.StringVar(&req.MaxBytesPerSecond, "max-bytes-per-second", "", "a size such as 50MiB, 0 for no limit, or config")
	_ = cmd.MarkFlagRequired("mirror")
	cmd.MarkFlagsOneRequired("unclean-leader-election", "max-bytes-per-second")
	jsonFlag(cmd, &asJSON)
	return cmd
}
