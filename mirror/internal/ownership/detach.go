package ownership

import (
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// FailbackRefusal returns the reason why `lockstep detach` prevents the failback of a STOPPED partition, or "" if it doesn't. discard means
// that the operator allows this cluster's own records to be dropped.
func (o *Store) FailbackRefusal(topic string, partition int32, discard bool) string {
	switch {
	case o.view.Detachment(topic).Step != "":
		return problem.Say("the topic is detached, so its clients work at the brokers: run %s first",
			problem.Run("detach --undo --topic", topic)).Words
	case !discard && o.view.Rewritten(topic, partition):
		return problem.Say("the topic was rewritten for a detach, so Lockstep can't tell which records were written here: "+
			"%s drops those that the source lacks",
			problem.Run("failback --topic", topic, "--discard-local")).Words
	}
	return ""
}
