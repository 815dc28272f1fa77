package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func fromMirrorMaker(t *testing.T, text string) Options {
	dir := t.TempDir()
	o := Options{
		Path: filepath.Join(dir, "lockstep.yaml"), MirrorMaker: filepath.Join(dir, "mm2"),
		Address: "127.0.0.1:19092", Admin: "127.0.0.1:9600", Offline: true, Force: true,
	}
	require.NoError(t, os.WriteFile(o.MirrorMaker, []byte(text), 0o600))
	return o
}

func TestAdviceForAFileWithBothFlows(t *testing.T) {
	o := fromMirrorMaker(t, "clusters = A, B\nA.bootstrap.servers = 127.0.0.1:1, 127.0.0.1:2\nB.bootstrap.servers = 127.0.0.1:3\n"+
		"A->B.enabled = true\nB->A.enabled = true\nreplication.factor=1\n")
	_, err := Run(t.Context(), o)
	require.ErrorContains(t, err, `--source "A" --destination "B"`)
	o.Source, o.Destination = []string{"A"}, []string{"B"}
	for oneWay, want := range map[bool]string{false: "cluster old follows cluster new", true: "mirrors nothing back"} {
		o.OneWay = oneWay
		r, err := Run(t.Context(), o)
		require.NoError(t, err)
		notes := strings.Join(r.Notes, "\n")
		require.Contains(t, notes, want)
		require.Contains(t, notes, "only one replica")
		require.NotContains(t, notes, "lockstep peer")
	}
}

func TestNoAliasIsAskedForWhereNoneWouldHelp(t *testing.T) {
	for text, want := range map[string]string{
		"apiVersion: kafka.strimzi.io/v1beta2\nkind: KafkaMirrorMaker2\nspec:\n  clusters:\n  - alias: a\n": "bootstrapServers",

		"items:\n- apiVersion: 'kafka.strimzi.io/v1'\n":  "bootstrapServers",
		`{"apiVersion":"kafka.strimzi.io/v1","spec":{}}`: "bootstrapServers",
		"clusters:\n- alias: a\n":                        "at least two clusters",
	} {
		_, err := Run(t.Context(), fromMirrorMaker(t, text))
		require.ErrorContains(t, err, want)
	}
}
