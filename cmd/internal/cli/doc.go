// Package cli is the command line. Each verb has a file with its name, which follows the name of its subject if it has one, as in
// repair_late.go.
package cli
