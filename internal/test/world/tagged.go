//go:build synctests

package world

const tagged = true
