package cli

import (
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

func resumeCommand() *cobra.Command {
	return (&stateCommand{
		successText: "Resumed: Lockstep copies %s again.",
	}).command(control.Resume, "Resume the mirroring of PAUSED partitions",
		"Resume the mirroring of PAUSED partitions at the offsets where they paused. Every selected partition must be PAUSED.")
}
