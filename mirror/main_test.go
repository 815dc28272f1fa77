package mirror

import (
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	leaktest.Main(m)
}

// patience bounds the wait for what has to come in the end.
const patience = time.Minute

var eventually = await.Poll{Every: 2 * time.Millisecond, Limit: patience}.Eventually
