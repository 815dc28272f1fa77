// Package users holds the users for whom Lockstep swaps logins: how their clients prove who they are, and what each cluster knows
// them by. No secret leaves it, other than in a login at a broker.
//
//   - table.go finds a user, and renames principals. principal.go says what brokers call a user.
//   - files.go follows the files. files_glob.go finds them, and files_watch.go says when a change is whole.
//   - files_parse.go makes a table of them, and passwords.go reads a client's password file.
//   - sasl_exchange.go verifies a client's SASL login, and password_throttle.go bounds the rate of wrong ones.
//   - client.go says how long a proof holds, and password_change.go has the logins of a user with two passwords.
//   - account.go logs in at a broker.
package users
