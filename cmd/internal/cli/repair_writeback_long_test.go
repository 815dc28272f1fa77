//go:build long

//test:part rest

package cli

import "testing"

func TestH20ALargeTransactionIsImportedWhole(t *testing.T) {
	writtenWhole(t, "diverged import", sentAtATime+500)
}
