// Package worlds has the tests of whole installations in virtual time: two sites, waves and zero loss. Package world builds them,
// and they are driven through the command line.
package worlds
