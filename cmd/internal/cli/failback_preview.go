package cli

import (
	"errors"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

// previewStart says which records a failback would cut, and reports whether to carry it out. Unless this is a dry run, it asks.
// The admin API calls a failback start.
func previewStart(cmd *cobra.Command, v *verb, dryRun bool) (goOn bool, _ error) {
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
		// An instance of an earlier release has no preview, which must not prevent the failback. If the request itself is
		// wrong, the failback will fail and say why.
		return true, nil
	case err != nil:
		return false, err
	case v.json:
		return false, printJSON(cmd.OutOrStdout(), p)
	case !dryRun && len(p.Truncations) == 0:
		return true, nil
	}
	if err := printStartPreview(cmd, &p); err != nil || dryRun {
		return false, err
	}
	err = confirm(cmd, "Cut these records here?")
	return err == nil, err
}

func printStartPreview(cmd *cobra.Command, p *control.Preview) error {
	a := newAnswer(cmd, "")
	a.commands.Add(p.Commands...)
	for i, effect := range p.Effects {
		if p.SourceCommand != nil && i == len(p.Effects)-1 {
			effect = "  $ " + effect // it is for the other side, so this side's flags must not be added
		}
		a.say("%s", effect)
		if i == 0 {
			addCuts(a, p.Truncations)
		}
	}
	return a.print()
}
