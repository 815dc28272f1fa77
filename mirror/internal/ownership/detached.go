package ownership

import "fmt"

// Unstartable returns why `lockstep detach` keeps a STOPPED partition from being mirrored again, or "". discard says
// that the operator allows local records to be dropped.
func (o *Store) Unstartable(topic string, partition int32, discard bool) string {
	switch {
	case o.view.Detachment(topic).Step != "":
		return fmt.Sprintf("the topic is detached, so its clients work at the brokers: run `lockstep detach --undo --topic %s` first", topic)
	case !discard && o.view.Rewritten(topic, partition):
		return fmt.Sprintf("the topic was rewritten for a detach, so Lockstep can't tell which records were written here: `lockstep failback --topic %s --discard-local` drops those that the source lacks", topic)
	}
	return ""
}
