package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// docs/internals/apis.md is protocol's table.
func TestApisPage(t *testing.T) {
	have, err := os.ReadFile("../../../../docs/internals/apis.md")
	require.NoError(t, err)
	require.Equal(t, apis(), string(have), "docs/internals/apis.md differs from protocol/api_table.go: run make docs")
}
