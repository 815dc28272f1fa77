package protocol

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func flipEpochs(current, position int32) (int32, int32) { return current ^ 1, position ^ 2 }

// flipEpochFields does the same to a kmsg request.
func flipEpochFields(v reflect.Value) {
	v = reflect.Indirect(v)
	switch v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			flipEpochFields(v.Index(i))
		}
	case reflect.Struct:
		for f, x := range v.Fields() {
			switch {
			case f.Name == "CurrentLeaderEpoch":
				x.SetInt(x.Int() ^ 1)
			case f.Name == "LastFetchedEpoch", f.Name == "LeaderEpoch":
				x.SetInt(x.Int() ^ 2)
			case f.IsExported():
				flipEpochFields(x)
			}
		}
	}
}

// A version that moves the epochs fails here until epochLayoutOf knows it.
func TestAdjustRequestEpochsW11(t *testing.T) {
	changed := 0
	eachVersion(12, func(a API, version int16, req kmsg.Request, _ kmsg.Response, _ *rand.Rand) {
		if !HasRequestEpochs(a.Key, version) {
			return
		}
		body := req.AppendTo(nil)
		require.NoError(t, AdjustRequestEpochs(a.Key, version, body, flipEpochs))
		if !bytes.Equal(body, req.AppendTo(nil)) {
			changed++
		}
		flipEpochFields(reflect.ValueOf(req))
		require.Equal(t, req.AppendTo(nil), body, "%s v%d", a.Name, version)
	})
	require.Greater(t, changed, 20)
}

// Whatever the bytes are, only epochs change, so a second pass restores them.
func FuzzAdjustRequestEpochs(f *testing.F) {
	eachVersion(1, func(a API, version int16, req kmsg.Request, _ kmsg.Response, _ *rand.Rand) {
		if HasRequestEpochs(a.Key, version) {
			f.Add(a.Key, version, req.AppendTo(nil))
		}
	})
	f.Fuzz(func(t *testing.T, key, version int16, body []byte) {
		twice := bytes.Clone(body)
		first := AdjustRequestEpochs(key, version, twice, flipEpochs)
		require.Equal(t, first, AdjustRequestEpochs(key, version, twice, flipEpochs))
		require.Equal(t, body, twice)
	})
}
