// Package wavenote defines the ledger notes about waves. The notes store:
//
//   - which topics and groups the fronts' clients use (usage.go)
//   - which groups have moved with a mirror (moving_groups.go)
//   - which end offsets the moved clients may have seen on the source (ends.go)
//   - which mirror each wave is part of (wave.go)
//   - which new topics belong to a wave (topic_adoptions.go)
package wavenote
