package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/report"
)

// cutShort returns the titles of the scenarios that the end of the time has interrupted or prevented.
func cutShort(run *report.Run) (titles []string) {
	byTime := func(why string) bool { return strings.HasSuffix(why, errBudget.Error()) }
	for _, s := range run.Scenarios {
		if slices.ContainsFunc(s.LeftOut, byTime) {
			titles = append(titles, s.Title)
		}
	}
	return titles
}

// tooSlow tells the user of a slow machine how to get a whole run.
func tooSlow(run *report.Run, budget time.Duration, lacking []string) string {
	longer := report.Run{Mode: run.Mode, Budget: fmt.Sprintf("%.0fm", max(1, (budget*5/2).Minutes()))}
	return fmt.Sprintf("The time ran out before these were measured: %s.\nEarlier results and the page stay as they are. For a whole run: %s",
		strings.Join(lacking, "; "), longer.Command())
}
