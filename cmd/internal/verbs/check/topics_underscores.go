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

// checkUnderscoreTopics warns about applications' topics that Lockstep treats differently only because their names begin with two
// underscores. Such a topic can be left out of mirroring, of the copying of ACLs, or of zero_loss. This follows from defaults, so the
// configuration's author may be unaware of it.
func (k *checker) checkUnderscoreTopics(m *config.Mirror, filter *mirror.TopicFilter, all kadm.TopicDetails) {
	wide := config.DefaultMirror()
	topics := wide.Topics.Exclude[0]
	rules := wide.ACLs.Exclude[0]
	// The configuration has been loaded, so its expressions compile.
	meant, _ := mirror.NewTopicFilter(m.Topics.Include,
		slices.DeleteFunc(slices.Clone(m.Topics.Exclude), func(x string) bool { return x == topics }))
	zeroLossFilter, _ := mirror.NewTopicFilter(m.ZeroLoss.ProtectedTopics(), nil)
	var excluded, mirrored, unprotected []string
	for _, t := range all.Sorted() {
		switch name := t.Topic; {
		case !strings.HasPrefix(name, "__") || systopic.Is(name, t.IsInternal) || !meant.Match(name):
		case !filter.Match(name):
			excluded = append(excluded, name)
		default:
			mirrored = append(mirrored, name)
			if zeroLossFilter.Match(name) && !zeroloss.Coverable(name) {
				unprotected = append(unprotected, name)
			}
		}
	}
	if len(excluded) > 0 {
		k.add(Warn, m.Name, "selection", "%v would stay behind, because topics.exclude has %q, which is its default", excluded, topics).
			advise("to mirror them, give it %q instead", systopic.Expression())
	}
	if both := slices.Concat(excluded, mirrored); len(both) > 0 && m.ACLs.Enabled && slices.Contains(m.ACLs.Exclude, rules) {
		k.add(Warn, m.Name, "selection", "the ACLs of %v are not copied, because acls.exclude has %q, which is its default", both, rules).
			advise("give it %q instead", config.SystemACLs())
	}
	if len(unprotected) > 0 {
		k.add(Warn, m.Name, "zero_loss", "it doesn't protect %v, because of the two underscores", unprotected).
			advise("if they may lose no record, have their applications use other names")
	}
}
