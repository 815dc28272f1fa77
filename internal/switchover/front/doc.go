// Package front opens and shuts this instance's fronts according to the switch states in the ledgers, and acknowledges each state in the
// ledgers. [sites.Decide] has the rule. Each mirror or wave has one driver, whether the installation has one ledger or two.
package front
