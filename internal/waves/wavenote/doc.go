// Package wavenote stores what package waves goes by: what the fronts have seen of their clients (usage.go), which groups
// have moved with a mirror (moving_groups.go) and which ends they were told (ends.go), which mirrors are waves (wave.go), and which new
// topics those have (topic_adoptions.go).
package wavenote
