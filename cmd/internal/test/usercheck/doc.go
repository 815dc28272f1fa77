// Package usercheck tests internal/logins/usercheck. The tests use package world, so they lie below cmd.
package usercheck
