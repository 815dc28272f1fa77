// Package users holds the users for whom Lockstep swaps logins. For each user, it has the credentials that clients present, and the account
// and principal at each cluster. Secrets leave the package only in logins at brokers.
//
//   - table.go finds a user, and renames principals. principal.go derives a user's principal at a cluster.
//   - files.go reloads the users files. files_glob.go finds them, and files_watch.go decides when a changed file is completely written.
//   - files_parse.go builds a table from the files, and passwords.go parses a client's password file.
//   - sasl_exchange.go verifies a client's SASL login, and password_throttle.go limits the rate of wrong passwords.
//   - client.go decides whether a login stays valid after a reload. password_change.go handles the logins of a user with two passwords.
//   - account.go logs in at a broker.
package users
