package docs_test

import (
	"testing"

	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	m.Run()
	if built.remove != nil {
		built.remove()
	}
}
