// Package topicrules decides which topics a mirror selects and which configs
// their copies on the destination get. It does no I/O.
package topicrules
