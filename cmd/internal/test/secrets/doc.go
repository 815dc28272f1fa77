// Package secrets holds the manual's table of secrets against the product. Each row has a play in virtual time, which
// takes its limits from the row. It also pastes a secret in place of each file's name.
package secrets
