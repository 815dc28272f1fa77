//go:build long

//test:part rest

package testprometheus

import "testing"

// No rule may fail on the series of another rule's test.
func TestAllRulesTogether(t *testing.T) { promtool(t, deploy(t), "test", "rules", "alerts_test.yml") }
