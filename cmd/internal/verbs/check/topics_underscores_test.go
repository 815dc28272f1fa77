package check

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/mirror"
)

func TestWhatUnderscoresCostIsNamed(t *testing.T) {
	said := func(m config.Mirror) string {
		m.Topics.Include, m.Topics.Exclude = []string{".*"}, append(m.Topics.Exclude, "__tmp")
		m.ACLs.Enabled, m.ZeroLoss.Transactions = true, true
		filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
		require.NoError(t, err)
		all := kadm.TopicDetails{}
		for _, name := range []string{"orders", "__beat", "__tmp", "__strimzi_canary"} {
			all[name] = kadm.TopicDetail{Topic: name}
		}
		k := &checker{c: &config.Config{}}
		k.checkUnderscoreTopics(&m, filter, all)
		return fmt.Sprint(findingsOf(k.results))
	}
	require.Regexp(t, `__beat\W*would stay behind.*the ACLs of \W*__beat\W*are not copied`, said(config.DefaultMirror()))
	require.NotContains(t, said(config.DefaultMirror()), "__tmp")
	require.Regexp(t, `doesn't protect \W*__beat`, said(config.NewMirror()))
	m := config.NewMirror()
	m.ACLs.Exclude = []string{config.SystemACLs()}
	require.NotRegexp(t, "behind|ACLs", said(m))
}
