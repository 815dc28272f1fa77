package check

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// underscores names the applications' topics that lose something for no other reason than their two leading underscores.
// A file gets that from defaults, so its author may not know.
func (k *checker) underscores(m *config.Mirror, filter *mirror.TopicFilter, all kadm.TopicDetails) {
	wide := config.DefaultMirror()
	topics := wide.Topics.Exclude[0]
	rules := wide.ACLs.Exclude[0]
	// The file has been loaded, so its expressions compile.
	meant, _ := mirror.NewTopicFilter(m.Topics.Include,
		slices.DeleteFunc(slices.Clone(m.Topics.Exclude), func(x string) bool { return x == topics }))
	asked, _ := mirror.NewTopicFilter(m.ZeroLoss.ProtectedTopics(), nil)
	var left, mirrored, unprotected []string
	for _, t := range all.Sorted() {
		switch name := t.Topic; {
		case !strings.HasPrefix(name, "__") || systopic.Is(name, t.IsInternal) || !meant.Match(name):
		case !filter.Match(name):
			left = append(left, name)
		default:
			mirrored = append(mirrored, name)
			if asked.Match(name) && !zeroloss.Coverable(name) {
				unprotected = append(unprotected, name)
			}
		}
	}
	if len(left) > 0 {
		k.add(Warn, m.Name, "selection",
			"%v would stay behind, because topics.exclude has %q, which is its default: to mirror them, give it %q instead",
			left, topics, systopic.Expression())
	}
	if both := slices.Concat(left, mirrored); len(both) > 0 && m.ACLs.Enabled && slices.Contains(m.ACLs.Exclude, rules) {
		k.add(Warn, m.Name, "selection",
			"the ACLs of %v are not copied, because acls.exclude has %q, which is its default: give it %q instead",
			both, rules, config.SystemACLs())
	}
	if len(unprotected) > 0 {
		k.add(Warn, m.Name, "zero_loss",
			"it doesn't protect %v, because of the two underscores: if they may lose no record, have their applications use other names",
			unprotected)
	}
}
