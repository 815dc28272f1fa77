package protocol

import (
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// flipTopicIDs changes every field TopicID of a kmsg message.
func flipTopicIDs(v reflect.Value) {
	v = reflect.Indirect(v)
	switch v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			flipTopicIDs(v.Index(i))
		}
	case reflect.Struct:
		for f, x := range v.Fields() {
			if f.Name == "TopicID" {
				x.Addr().Interface().(*[16]byte)[3] ^= 0xff
			} else if f.IsExported() {
				flipTopicIDs(x)
			}
		}
	}
}

// A version that carries topic ids in a new place fails here until it has a shape.
func TestTopicIDs(t *testing.T) {
	found := 0
	eachVersion(12, func(a API, version int16, req kmsg.Request, resp kmsg.Response, _ *rand.Rand) {
		if !a.Advertised() || a.Key == KeyShareFetch || a.Key == KeyShareAcknowledge || a.Name == "CreateTopics" {
			return
		}
		check := func(m interface{ AppendTo([]byte) []byte }, find func(int16, int16, ...[]byte) ([]*[16]byte, error)) {
			body := m.AppendTo(nil)
			ids, err := find(a.Key, version, body)
			require.NoError(t, err, "%T v%d", m, version)
			for _, id := range ids {
				id[3] ^= 0xff
				found++
			}
			flipTopicIDs(reflect.ValueOf(m))
			require.Equal(t, m.AppendTo(nil), body, "%T v%d", m, version)
		}
		check(req, RequestTopicIDs)
		check(resp, AnswerTopicIDs)
	})
	require.Greater(t, found, 300)
}

func FuzzTopicIDs(f *testing.F) {
	eachVersion(1, func(a API, version int16, req kmsg.Request, resp kmsg.Response, _ *rand.Rand) {
		if HasTopicIDs(a.Key, version) {
			f.Add(a.Key, version, req.AppendTo(nil))
			f.Add(a.Key, version, resp.AppendTo(nil))
		}
	})
	f.Fuzz(func(t *testing.T, key, version int16, body []byte) {
		asked, _ := RequestTopicIDs(key, version, body[:len(body)/2], body[len(body)/2:])
		answered, _ := AnswerTopicIDs(key, version, body)
		require.LessOrEqual(t, 16*max(len(asked), len(answered)), len(body))
	})
}
