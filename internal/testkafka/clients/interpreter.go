package clients

import "context"

// PythonInterpreter returns a Python that has the pinned librdkafka, for tests with a script of their own.
func PythonInterpreter(ctx context.Context) (string, error) {
	interpreter, _, err := python(ctx)
	return interpreter, err
}
