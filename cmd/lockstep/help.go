package main

import (
	"slices"

	"github.com/spf13/cobra"
)

// groupByTask sorts the verbs of --help by what a person wants to do, and begins with the usual ones.
func groupByTask(root *cobra.Command) {
	root.Example = `  lockstep serve --config lockstep.yaml    run the proxy and the mirrors
  lockstep status                          see whether you can fail over, and what it would cost
  lockstep switch --mirror dc1             move running clients without a loss
  lockstep failover --mirror dc1 --all     let clients write here, with or without the source`
	for _, task := range []struct {
		title string
		verbs []string
	}{
		{"Set up and run:", []string{"demo", "init", "check", "serve", "peer", "version"}},
		{"See how the mirrors are doing:", []string{"status", "list", "describe", "verify", "acls", "instances"}},
		{"Move clients, fail over and come back:", []string{"drill", "switch", "stop", "start"}},
		{"Tidy up after a failover:", []string{"late", "diverged", "groups", "detach", "delete"}},
		{"Steer and repair mirroring:", []string{"pause", "resume", "recover", "set", "forget"}},
	} {
		root.AddGroup(&cobra.Group{ID: task.title, Title: task.title})
		for _, c := range root.Commands() {
			if slices.Contains(task.verbs, c.Name()) {
				c.GroupID = task.title
			}
		}
	}
}
