// Package front opens and shuts this instance's fronts as the ledgers say, and acknowledges each state of a switch there.
// [sites.Decide] has the rule. One driver serves each mirror or wave, whether the installation has one ledger or two.
package front
