package cli

import (
	"errors"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

// previewFailback prints which records a failback would truncate, and reports whether the failback should go ahead. Unless this is a dry
// run, the user must confirm the truncation. In the admin API, a failback is called "start".
func previewFailback(cmd *cobra.Command, v *stateCommand, dryRun bool) (goOn bool, _ error) {
	sel := v.sel.Selection
	if !sel.All && sel.Regex == "" && len(sel.Topics) == 0 {
		return false, &usageError{errors.New("no topics are selected: give --topic (repeated), --regex or --all")}
	}
	c, err := v.to.client(cmd)
	if err != nil {
		return false, err
	}
	var p control.Preview
	query := url.Values{"verb": {string(control.Failback)}, "mirror": {sel.Mirror}, "topic": sel.Topics, "regex": {sel.Regex}}
	err = c.Get(cmd.Context(), "/v1/preview", query, &p)
	refusal, _ := errors.AsType[*control.Error](err)
	notUnderstood := refusal != nil && (refusal.Kind == control.BadRequest || refusal.Kind == control.NotFound)
	switch {
	case !dryRun && notUnderstood:
		// An instance of an earlier release can't give a preview, and that must not prevent the failback. If the request itself is wrong,
		// the failback will fail and report the reason.
		return true, nil
	case err != nil:
		return false, err
	case v.json:
		return false, printJSON(cmd.OutOrStdout(), p)
	case !dryRun && len(p.Truncations) == 0:
		return true, nil
	}
	if err := printFailbackPreview(cmd, &p); err != nil || dryRun {
		return false, err
	}
	err = confirm(cmd, "Hide these records here?")
	return err == nil, err
}

func printFailbackPreview(cmd *cobra.Command, p *control.Preview) error {
	a := newOutput(cmd, "")
	a.commands.Add(p.Commands...)
	for i, effect := range p.Effects {
		if p.SourceCommand != nil && i == len(p.Effects)-1 {
			// The last effect is a command line to run against the other cluster's Lockstep. So this command's --config or --admin must not
			// be added to it.
			effect = "  $ " + effect
		}
		a.printf("%s", effect)
		if i == 0 {
			addTruncations(a, p.Truncations)
		}
	}
	return a.flush()
}
