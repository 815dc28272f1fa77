//go:build !synctests

package bubble

const tagged = false
