package topicrules

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
)

func tieredDefaults() map[string]string {
	d := defaults()
	maps.Copy(d, map[string]string{
		RemoteStorage:                  "false",
		"local.retention.ms":           "-2",
		"local.retention.bytes":        "-2",
		"remote.log.delete.on.disable": "false",
		deadLetterKey:                  "false",
	})
	return d
}

func tierFacts(source, here, set map[string]string) Facts {
	return Facts{
		Source:      Join(source, tieredDefaults()),
		Destination: Destination{Topic: Join(here, tieredDefaults()), Defaults: Join(nil, tieredDefaults()), Set: set},
	}
}

func TestATieredTopicStaysTiered(t *testing.T) {
	f := tierFacts(map[string]string{RemoteStorage: "true", "local.retention.ms": "1000", "remote.log.delete.on.disable": "true"}, nil, nil)
	f.Source["local.retention.bytes"] = Entry{Value: "5000000"} // the source's brokers say so
	p := f.Plan()
	require.Subset(t, p.Alter, map[string]string{RemoteStorage: "true", "local.retention.ms": "1000", "local.retention.bytes": "5000000"})
	require.NotContains(t, p.Alter, "remote.log.delete.on.disable")
	require.NotContains(t, p.Set, RemoteStorage)
	require.Subset(t, f.Optional(), []string{RemoteStorage, "local.retention.ms"}, "a refusal must not stop the copy")
	require.Empty(t, f.TieringWarnings())

	f.Topic["local.retention.bytes"] = Entry{"7000000", true}
	require.NotContains(t, f.Plan().Alter, "local.retention.bytes", "the operator's own")

	f.Defaults = Join(nil, defaults())
	require.NotContains(t, f.Plan().Alter, RemoteStorage)
	require.Contains(t, f.TieringWarnings()[0], "lands on the brokers' disks")

	var err error
	f.Rules.Filter, err = NewConfigFilter([]string{".*"}, []string{RemoteStorage})
	require.NoError(t, err)
	require.Empty(t, f.TieringWarnings())
}

func TestTieringIsNeverTakenBack(t *testing.T) {
	tiered := map[string]string{RemoteStorage: "true", "local.retention.ms": "5000"}
	p := tierFacts(map[string]string{RemoteStorage: "false"}, tiered, tiered).Plan()
	require.Empty(t, p.Drop)
	require.NotContains(t, p.Alter, RemoteStorage)
	require.NotContains(t, p.Alter, "local.retention.ms")

	p = tierFacts(map[string]string{"retention.ms": "1000"}, tiered, tiered).Plan()
	require.Subset(t, p.Alter, map[string]string{"retention.ms": "1000", "local.retention.ms": "-2"}, "brokers would refuse the one alone")

	p = tierFacts(map[string]string{RemoteStorage: "true"}, tiered, tiered).Plan()
	require.Equal(t, []string{"local.retention.ms"}, p.Drop, "a tiered source's removal follows")
}

func TestADeadLetterQueueOpensAtTheFailover(t *testing.T) {
	source := map[string]string{deadLetterKey: "true"}
	p := tierFacts(source, source, nil).Plan()
	require.Equal(t, "false", p.Alter[deadLetterKey])
	for _, here := range []map[string]string{nil, {deadLetterKey: "false"}} {
		f := tierFacts(source, here, here)
		f.Source, f.FailedOver = Relevant(f.Source), true
		require.Equal(t, source, f.Plan().Alter)
	}
}
