package cli

import (
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

func pauseCommand() *cobra.Command {
	return (&stateCommand{
		successText: "Paused: Lockstep no longer copies %s. Clients can still read what is here.",
	}).command(control.Pause, "Pause mirroring, and keep the topics read-only",
		"Pause mirroring. Clients can still read the mirrored records, and still can't write. "+
			"Every selected partition must be MIRRORING. "+
			"While a paused topic lags, all groups' offsets wait for it, because it may hold their output.")
}
