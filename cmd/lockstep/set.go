package main

import (
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/operate/control"
)

func setCommand() *cobra.Command {
	var to target
	var req control.SettingsRequest
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Turn the support for unclean leader elections on or off",
		Long: `Turn the support for the source's unclean leader elections on or off, for a mirror or for some of its topics. The setting
takes effect on all instances at once, and overrides the configuration until you set it to config. If a partition is FAILED
because the support was off, run lockstep recover afterwards.

` + exitCodes,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := to.client(cmd)
			if err != nil {
				return err
			}
			req.By = whoAmI()
			var got control.Settings
			if err := c.Post(cmd.Context(), "/v1/settings", req, &got); err != nil {
				return err
			}
			out := cmd.OutOrStdout()
			if asJSON {
				return printJSON(out, got)
			}
			word := map[bool]string{true: "on", false: "off"}
			a := newAnswer(cmd, "The support for unclean leader elections is %s for mirror %s.", word[got.UncleanLeaderElection], got.Mirror)
			var topics alike
			for _, t := range slices.Sorted(maps.Keys(got.Topics)) {
				topics.add("topic "+t, "set to "+word[got.Topics[t]]+" apart from the mirror")
			}
			a.list(markWarning, topics.entries())
			return a.print()
		},
	}
	to.flags(cmd)
	f := cmd.Flags()
	f.StringVarP(&req.Mirror, "mirror", "m", "", "the mirror")
	f.StringArrayVarP(&req.Topics, "topic", "t", nil, "only this topic; repeat it for several")
	f.StringVar(&req.UncleanLeaderElection, "unclean-leader-election", "", "true, false, or config; with config, a mirror follows the configuration and a topic follows its mirror")
	_ = cmd.MarkFlagRequired("mirror")
	_ = cmd.MarkFlagRequired("unclean-leader-election")
	jsonFlag(cmd, &asJSON)
	return cmd
}
