package sampler

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

type talk struct {
	Sampler
	now   time.Time
	corr  int32
	heard map[needs.Need]string
	token []byte
}

func newTalk() *talk {
	t := &talk{now: time.Unix(1e9, 0), heard: map[needs.Need]string{}}
	t.Listener = t
	return t
}

func (t *talk) OnNeed(n needs.Need, refusal string) { t.heard[n] = refusal }
func (t *talk) TopicName([16]byte) string           { return "" }
func (t *talk) OnLogin(token []byte)                { t.token = token }
func (t *talk) WantsToken() bool                    { return true }

func (t *talk) send(key, version int16, body []byte) (sampled bool) {
	t.corr++
	frame := append(protocol.AppendRequestHeader(nil, key, version, t.corr, nil), body...)
	r := Request{Key: key, Version: version, Corr: t.corr, Size: len(frame)}
	sampled = t.WantsFrame(key, len(frame), t.now)
	if !sampled {
		frame = nil
	}
	t.BeginRequest(r, frame[:min(len(frame), MaxSampleBytes)])
	return sampled
}

// say sends a request. A nil response stands for one without an error.
func (t *talk) say(q kmsg.Request, answer kmsg.Response) {
	t.send(q.Key(), q.GetVersion(), q.AppendTo(nil))
	if answer == nil {
		answer = q.ResponseKind()
	}
	answer.SetVersion(q.GetVersion())
	if t.AwaitsResponse(q.Key(), t.corr) {
		t.ObserveBrokerResponse(q.Key(), q.GetVersion(), t.corr, answer.AppendTo(nil))
		t.ObserveClientResponse(q.Key(), q.GetVersion(), t.corr, answer.AppendTo(nil))
	}
}

func TestRequests(t *testing.T) {
	const unheard = "unheard"
	metadata := func(creates bool) kmsg.Request {
		return &kmsg.MetadataRequest{Version: 9, AllowAutoTopicCreation: creates, Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}}
	}
	topic := func(code, ofPartition int16) kmsg.Response {
		return &kmsg.MetadataResponse{
			Topics: []kmsg.MetadataResponseTopic{
				{Topic: new("t"), ErrorCode: code, Partitions: []kmsg.MetadataResponseTopicPartition{{ErrorCode: ofPartition}}},
			},
		}
	}
	begin := &kmsg.InitProducerIDRequest{Version: 4, TransactionalID: new("sink"), TransactionTimeoutMillis: 7}
	timeout := needs.Need{Kind: needs.TransactionTimeout, Value: 7}
	creates := needs.Need{Kind: needs.Creates, Name: "t"}
	large := &kmsg.JoinGroupRequest{
		Version:              9,
		Group:                "g",
		SessionTimeoutMillis: 5,
		Protocols:            []kmsg.JoinGroupRequestProtocol{{Metadata: make([]byte, 1<<20)}},
	}
	for i, c := range []struct {
		request kmsg.Request
		answer  kmsg.Response
		need    needs.Need
		want    string
	}{
		{begin, nil, timeout, ""},
		{begin, nil, needs.Need{Kind: needs.Assumes, API: 22, Value: 4}, ""},
		{begin, &kmsg.InitProducerIDResponse{ErrorCode: kerr.InvalidTransactionTimeout.Code}, timeout, "INVALID_TRANSACTION_TIMEOUT"},
		{begin, &kmsg.InitProducerIDResponse{ErrorCode: kerr.TransactionalIDAuthorizationFailed.Code}, timeout, unheard},
		{&kmsg.InitProducerIDRequest{TransactionTimeoutMillis: 7}, nil, timeout, unheard},
		{large, nil, needs.Need{Kind: needs.SessionTimeout, Value: 5}, ""},
		{large, nil, needs.Need{Kind: needs.RequestBytes, Value: 1 << 20}, ""},
		{metadata(true), topic(kerr.UnknownTopicOrPartition.Code, 0), creates, ""},
		{metadata(false), topic(kerr.UnknownTopicOrPartition.Code, 0), creates, unheard},
		{metadata(true), topic(0, kerr.LeaderNotAvailable.Code), creates, unheard},
		{
			metadata(false), topic(kerr.TopicAuthorizationFailed.Code, 0),
			needs.Need{Kind: needs.Finds, Name: "t"},
			"TOPIC_AUTHORIZATION_FAILED",
		},
		{
			&kmsg.FetchRequest{
				Version: 11,
				Topics:  []kmsg.FetchRequestTopic{{Topic: "t"}},
			}, nil, needs.Need{Kind: needs.Reads, Name: "t"}, "",
		},
		{
			&kmsg.ConsumerGroupHeartbeatRequest{Group: "g", ServerAssignor: new("own")},
			nil,
			needs.Need{Kind: needs.Assignor, Name: "own"},
			"",
		},
	} {
		talk := newTalk()
		talk.heard[c.need] = unheard
		talk.say(c.request, c.answer)
		require.Equal(t, c.want, talk.heard[c.need], "case %d", i)
	}
}

func TestARefusalCountsOnlyIfTheBrokerSendsItAndTheClientGetsIt(t *testing.T) {
	talk, orders := newTalk(), needs.Need{Kind: needs.Writes, Name: "orders"}
	named := make([]kmsg.ProduceResponseTopicPartitionErrorRecord, 1)
	answer := func(code int16) []byte {
		p := kmsg.ProduceResponseTopicPartition{ErrorCode: code, ErrorRecords: named}
		return (&kmsg.ProduceResponse{
			Version: 9,
			Topics:  []kmsg.ProduceResponseTopic{{Topic: "orders", Partitions: []kmsg.ProduceResponseTopicPartition{p}}},
		}).AppendTo(nil)
	}
	write := func(fromBroker, toClient int16) {
		talk.send(protocol.KeyProduce, 9, nil)
		talk.ObserveWrite([]byte("orders"), 1)
		require.True(t, talk.AwaitsResponse(protocol.KeyProduce, talk.corr), "each write is looked at until one is accepted")
		talk.ObserveBrokerResponse(protocol.KeyProduce, 9, talk.corr, answer(fromBroker))
		talk.ObserveClientResponse(protocol.KeyProduce, 9, talk.corr, answer(toClient))
		require.Empty(t, talk.pending)
	}
	invalid := kerr.InvalidRecord.Code
	write(invalid, kerr.NotLeaderForPartition.Code)
	require.NotContains(t, talk.heard, orders)
	write(invalid, invalid)
	require.Equal(t, "INVALID_RECORD", talk.heard[orders])
	write(0, invalid)
	require.Empty(t, talk.heard[orders])
	named = nil
	clear(talk.written)
	write(invalid, invalid)
	require.Empty(t, talk.heard[orders], "a request without a batch is no refusal")
}

func TestADeadBrokerBehindAProxyRefusesNobody(t *testing.T) {
	for key, refuses := range map[int16]bool{protocol.KeyApiVersions: false, protocol.KeySaslHandshake: false, protocol.KeyMetadata: true} {
		talk := newTalk()
		talk.send(key, 0, nil)
		talk.ObserveClose(key, talk.corr)
		require.Equal(t, refuses, len(talk.heard) > 0, "key %d", key)
	}
}

func TestLogins(t *testing.T) {
	jwt := "e30." + base64.RawURLEncoding.EncodeToString([]byte(`{"sub":"a,b"}`)) + ".secret"
	const first = "n,,n=a=2Cb,r=clientnonce"
	for _, c := range []struct {
		mechanism string
		oddity    int64
		tokens    []string
	}{
		{"PLAIN", 0, []string{"\x00a,b\x00secret"}},
		{"OAUTHBEARER", 0, []string{"n,,\x01auth=Bearer " + jwt + "\x01\x01"}},
		{"SCRAM-SHA-256", 0, []string{first, "c=biws,r=clientnoncebroker,p=secret"}},
		{"SCRAM-SHA-512", needs.WrongNonce, []string{first, "c=biws,r=clientnonceclientnoncebroker,p=secret"}},
	} {
		for code, refusal := range map[int16]string{0: "", kerr.SaslAuthenticationFailed.Code: "SASL_AUTHENTICATION_FAILED"} {
			talk := newTalk()
			talk.say(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: "lib", ClientSoftwareVersion: "1"}, nil)
			talk.say(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: c.mechanism}, nil)
			for i, token := range c.tokens {
				require.Empty(t, talk.heard, "nothing counts before the login")
				talk.say(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(token)}, &kmsg.SASLAuthenticateResponse{
					ErrorCode: code * int16((i+1)/len(c.tokens)),
				})
			}
			want := needs.Need{
				Kind:    needs.LogsIn,
				Login:   needs.Login{Mechanism: c.mechanism, User: "a,b"},
				Library: "lib 1",
				Value:   c.oddity,
			}
			require.Subset(t, talk.heard, map[needs.Need]string{want: refusal})
			require.NotContains(t, fmt.Sprint(talk.heard, string(talk.sasl.token)), "secret")
			require.Equal(t, code == 0 && want.Repeatable(),
				strings.Contains(string(talk.token), "secret"), "only an accepted token is repeated")
		}
	}
}

func TestARequestInTheMiddleOfALoginDoesNotCount(t *testing.T) {
	talk := newTalk()
	talk.say(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "SCRAM-SHA-256"}, nil)
	talk.say(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("n,,n=ghost,r=x")}, nil)
	talk.say(&kmsg.MetadataRequest{}, nil)
	require.Empty(t, talk.heard)
}

func TestASteadyClientCostsNoAllocation(t *testing.T) {
	talk, topic := newTalk(), []byte("orders")
	require.True(t, talk.send(protocol.KeyFetch, 11, make([]byte, 90)))
	wanted := false
	require.Zero(t, testing.AllocsPerRun(100, func() {
		wanted = wanted || talk.WantsFrame(protocol.KeyFetch, 100, talk.now)
		talk.BeginRequest(Request{Key: protocol.KeyProduce, Version: 9, Size: 1 << 20}, nil)
		talk.ObserveWrite(topic, ledger.HashTopic(topic))
	}))
	require.False(t, wanted)
	require.True(t, talk.WantsFrame(protocol.KeyFetch, 100, talk.now.Add(period)))
}

func FuzzEar(f *testing.F) {
	for _, api := range protocol.APIs() {
		q := kmsg.RequestForKey(api.Key)
		q.SetVersion(api.Max)
		f.Add(api.Key, api.Max, "PLAIN", q.AppendTo(nil), q.ResponseKind().AppendTo(nil))
	}
	f.Add(protocol.KeyApiVersions, int16(3), "", []byte("\x01\x01\xff\xff\xff\xff\x0f"), []byte{})
	f.Add(protocol.KeyMetadata, int16(1), "OAUTHBEARER", []byte("n,,\x01auth=Bearer e30.e30.\x01\x01"), []byte{})
	f.Fuzz(func(t *testing.T, key, version int16, mechanism string, request, answer []byte) {
		if api, ok := protocol.LookupAPI(key); !ok || version < 0 || version > api.Max {
			return
		}
		talk := newTalk()
		talk.observeHandshake(mechanism)
		for range 3 {
			talk.ObserveToken(request)
			talk.send(key, version, request)
			if talk.AwaitsResponse(key, talk.corr) {
				talk.ObserveBrokerResponse(key, version, talk.corr, answer)
			}
			talk.now = talk.now.Add(period)
		}
		talk.ObserveClose(key, talk.corr)
		for n := range talk.heard {
			require.LessOrEqual(t, max(len(n.Name), len(n.User), len(n.Mechanism), len(n.Library)), longestName)
		}
	})
}

func TestALoginKeepsItsKeyWhenJavaNamesItself(t *testing.T) {
	talk := newTalk()
	talk.say(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"}, nil)
	talk.say(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00app\x00secret")}, nil)
	talk.say(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: "apache-kafka-java", ClientSoftwareVersion: "4"}, nil)
	require.Contains(t, talk.heard, talk.LoginNeed())
	require.Equal(t, "apache-kafka-java 4", talk.Library)
}
