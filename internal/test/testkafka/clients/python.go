package clients

import (
	"context"
	_ "embed"
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

//go:embed python/client.py
var pythonSource string

// Python runs one command of python/client.py, which uses librdkafka.
func Python(ctx context.Context, args ...string) (Result, error) {
	return pythonEach(ctx, Read{}.each, args...)
}

func pythonEach(ctx context.Context, each func(oracle.Rec) bool, args ...string) (Result, error) {
	python, err := PythonProgram(ctx, pythonSource)
	if err != nil {
		return Result{}, err
	}
	return runClient(ctx, each, append(python, args...))
}

// PythonRead reads with librdkafka.
func PythonRead(ctx context.Context, r Read) (Result, error) {
	return pythonEach(ctx, r.each, r.args()...)
}

// PythonProduce writes n records with librdkafka.
func PythonProduce(ctx context.Context, bootstrap, topic string, partition int32, n int, more ...string) ([]Meta, error) {
	r, err := Python(ctx, append([]string{
		"produce", "bootstrap=" + bootstrap, "topic=" + topic, fmt.Sprintf("partition=%d", partition), fmt.Sprintf("n=%d", n),
	}, more...)...)
	return r.Meta, err
}
