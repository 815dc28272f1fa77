package ownership

import (
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Unstartable returns why `lockstep detach` keeps a STOPPED partition from being mirrored again, or "". discard says
// that the operator allows local records to be dropped.
func (o *Store) Unstartable(topic string, partition int32, discard bool) string {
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
