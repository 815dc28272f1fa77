package peer

import (
	"fmt"

	"github.com/lockstep-kafka/lockstep/bench/lab"
)

// usersFile writes the file by which [lab.SwappedUser] becomes [lab.ClientUser] at the source.
func usersFile(l *lab.Lab, password string) (string, error) {
	return tempFile(l, "users-*.yaml", fmt.Sprintf(`users:
  - client: {username: %s, password_file: %q}
    at: {near: {sasl: {mechanism: SCRAM-SHA-512, username: %[3]s, password_file: %[2]q}}}
`, lab.SwappedUser, password, lab.ClientUser))
}
