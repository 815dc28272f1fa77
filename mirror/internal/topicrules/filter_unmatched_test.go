package topicrules

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIdleIncludes(t *testing.T) {
	names := []string{"orders", "payments-eu", "prod.audit.events", "scratch", "__consumer_offsets"}
	for expression, like := range map[string]string{
		"paymnets-.*": "payments-eu", "payment_.*": "payments-eu", "payments": "payments-eu", "Payments-[a-z]{2}": "payments-eu",
		`.*\.evnets`: "prod.audit.events",
		"refunds-.*": "", "order": "", "scrach": "", "consumer.*": "", "x+": "", "": "",
	} {
		f, err := NewTopicFilter([]string{"orders", expression}, []string{"scratch"})
		require.NoError(t, err)
		require.Equal(t, []UnmatchedInclude{{expression, like}}, UnmatchedIncludes(f, names))
	}
}
