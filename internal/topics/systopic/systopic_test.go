package systopic

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestUnderscoresAloneMakeNoSystemTopic(t *testing.T) {
	excluded := regexp.MustCompile(`\A(` + Expression() + `)\z`)
	for name, want := range map[string]bool{
		"__consumer_offsets":                    true,
		"__remote_log_metadata":                 true,
		"__lockstep_spool_orders":               true,
		"__mirror_state":                        true,
		"__amazon_msk_canary_state":             true,
		"__confluent.support.metrics":           true,
		"__internal_confluent_only_broker_info": true,
		"__strimzi_store_topic":                 true,
		"__debezium-heartbeat.shop":             false,
		"__amazon_msk_connect_offsets_shop":     false,
		"_schemas":                              false,
		"shop.__consumer_offsets":               false,
	} {
		if Is(name, false) != want || excluded.MatchString(name) != want {
			t.Errorf("%s: Is says %t, and the expression %t; want %t", name, Is(name, false), excluded.MatchString(name), want)
		}
	}
	if !Is("unheard-of", true) {
		t.Error("a topic that the brokers call internal counts as an application's")
	}
}

func TestTheExamplesLeaveOutJustThese(t *testing.T) {
	files, _ := filepath.Glob("../../../deploy/helm/examples/*.yaml")
	for _, file := range append(files, "../../../deploy/lockstep.yaml") {
		text, err := os.ReadFile(file)
		includesAll := strings.Contains(string(text), `include: [".*"]`)
		if err != nil || (includesAll && !strings.Contains(string(text), Expression())) {
			t.Errorf("%s must exclude %s (%v)", file, Expression(), err)
		}
	}
}

// The manifests are written from one of those examples. Only a long test can render them, and so notice that they are behind.
func TestTheManifestsLeaveOutJustThese(t *testing.T) {
	text, err := os.ReadFile("../../../deploy/kubernetes/lockstep.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), Expression()) {
		t.Errorf("the manifests must exclude %s: run make manifests", Expression())
	}
}
