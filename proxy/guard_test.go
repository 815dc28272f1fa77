package proxy

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// ownID is the id of the ledger's topic in the tests without a cluster.
func ownID() [16]byte { return [16]byte([]byte("the ledger's id.")) }

// nameAll gives every list in a message two entries. Of the strings of one kind, it sets those outside of any list and in
// each list's last entry to own. All other strings become "app".
func nameAll(v reflect.Value, field, kind, own string, last bool) {
	kinds := map[string]string{
		"Topic": "topic", "Topics": "topic", "TopicNames": "topic", "Group": "group", "Groups": "group", "GroupID": "group",
		"TransactionalID": "transaction", "TransactionalIDs": "transaction", "TransactionID": "transaction",
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString("app")
		// The resource of a config can be a topic or a group, but no transactional id.
		ofKind := kinds[field] == kind || (field == "ResourceName" && kind != "transaction")
		if last && ofKind {
			v.SetString(own)
		}
	case reflect.Array:
		v.Index(0).SetUint(1)
		if field == "TopicID" && kind == "topic" && last {
			v.Set(reflect.ValueOf(ownID()))
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		nameAll(v.Elem(), field, kind, own, last)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		nameAll(v.Index(0), field, kind, own, false)
		nameAll(v.Index(1), field, kind, own, last)
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.IsExported() && f.Name != "Version" {
				nameAll(v.Field(i), f.Name, kind, own, last)
			}
		}
	default:
		if v.Type() == reflect.TypeFor[kmsg.ConfigResourceType]() {
			v.SetInt(int64(map[string]kmsg.ConfigResourceType{
				"topic": kmsg.ConfigResourceTypeTopic,
				"group": kmsg.ConfigResourceTypeGroupConfig,
			}[kind]))
		} else if field == "Acks" {
			v.SetInt(1)
		} else if field == "AllowAutoTopicCreation" {
			v.SetBool(true)
		}
	}
}

// reads reports whether a name of some kind may reach the brokers in a request, because the request doesn't change it.
func reads(key kmsg.Key, kind string) bool {
	switch key {
	case kmsg.Fetch, kmsg.ListOffsets, kmsg.OffsetFetch, kmsg.OffsetForLeaderEpoch, kmsg.ListPartitionReassignments:
		return true
	case kmsg.ElectLeaders, kmsg.CreateACLs, kmsg.DeleteACLs: // leaders and rights are the cluster's
		return true
	case kmsg.OffsetCommit, kmsg.TxnOffsetCommit, kmsg.OffsetDelete, kmsg.ConsumerGroupHeartbeat, kmsg.ShareFetch,
		kmsg.ShareAcknowledge, kmsg.AlterShareGroupOffsets, kmsg.DeleteShareGroupOffsets, kmsg.StreamsGroupTopologyDescriptionUpdate:
		return kind == "topic" // a reader keeps its place in its own group
	}
	return strings.Contains(key.Name(), "Describe")
}

// converse plays the broker until the client has its response. It returns the requests that reached the broker, except for the guard's own
// look-ups, which learn that the ledger's topic has ownID, or doesn't exist if they ask by name.
func converse(t *testing.T, h requestHandler, req kmsg.Request, cuts []byte) (sent [][]byte, answer kmsg.Response) {
	s, client, broker := memSession(t, h)
	s.route.topology.snap.Store(&topoSnap{})
	s.route.topology.ownTopics.Learn("__lockstep_ledger", ownID())
	feed(s, client, request(req.Key(), req.GetVersion(), 7, []byte("c"), req.AppendTo(nil)), cuts)
	for len(broker.out) > 0 && !s.closed {
		frame := broker.out[protocol.FrameSizeLen:]
		broker.out = nil
		hdr, err := protocol.ParseRequestHeader(frame)
		require.NoError(t, err)
		q := kmsg.RequestForKey(hdr.Key)
		require.NoError(t, protocol.DecodeBody(hdr.Version, frame[hdr.HeaderLen:], q))
		a := q.ResponseKind()
		if look, ok := q.(*kmsg.MetadataRequest); ok && look.Version >= 4 && !look.AllowAutoTopicCreation {
			topic := kmsg.MetadataResponseTopic{Topic: new("__lockstep_ledger"), TopicID: ownID()}
			if len(look.Topics) > 0 {
				topic = kmsg.MetadataResponseTopic{Topic: look.Topics[0].Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code}
			}
			a.(*kmsg.MetadataResponse).Topics = []kmsg.MetadataResponseTopic{topic}
		} else {
			sent = append(sent, frame)
		}
		feed(s, broker, responseFrame(requestHead{key: hdr.Key, version: hdr.Version, corr: 7}, a.AppendTo(nil)), nil)
	}
	require.False(t, s.closed)
	_, n, err := protocol.ParseResponseHeader(req.Key(), req.GetVersion(), client.out[protocol.FrameSizeLen:])
	require.NoError(t, err)
	answer = req.ResponseKind()
	require.NoError(t, answer.ReadFrom(client.out[protocol.FrameSizeLen+n:]))
	s.close(ReasonClientEOF, nil)
	s.l.RunLater()
	require.Zero(t, s.l.Buffered())
	return sent, answer
}

func errorCodes(v reflect.Value) (codes []int16) {
	switch v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			codes = append(codes, errorCodes(v.Index(i))...)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).Name == "ErrorCode" && v.Field(i).Int() != 0 {
				codes = append(codes, int16(v.Field(i).Int()))
			}
			codes = append(codes, errorCodes(v.Field(i))...)
		}
	}
	return codes
}

// Every version of every API gets Lockstep's names wherever kmsg has a field for them. A new API fails here until it is
// guarded, or listed as a reader.
func TestOwnNamesReachOnlyReaders(t *testing.T) {
	own := [][2]string{
		{"topic", "__lockstep_ledger"},
		{"topic", "__mirror_state"},
		{"topic", "__lockstep_stops"},
		{"topic", "__lockstep_spool_orders"},
		{"group", "__lockstep"},
		{"transaction", "lockstep-ledger-7"},
	}
	for _, api := range protocol.APIs() {
		for version := api.Min; version <= api.Max && api.Advertised(); version++ {
			for _, o := range own {
				req := kmsg.RequestForKey(api.Key)
				req.SetVersion(version)
				nameAll(reflect.ValueOf(req).Elem(), "", o[0], o[1], true)
				if id := ownID(); bytes.Contains(req.AppendTo(nil), []byte(o[1])) || bytes.Contains(req.AppendTo(nil), id[:]) {
					t.Run(fmt.Sprintf("%s/v%d/%s", api.Name, version, o[1]), func(t *testing.T) { checkGuard(t, req, o[0], o[1]) })
				}
			}
		}
	}
}

func checkGuard(t *testing.T, req kmsg.Request, kind, name string) {
	id, body := ownID(), req.AppendTo(nil)
	answers := &stubHandler{key: req.Key(), do: func(x virtual.Exchange) {
		hdr := x.Header()
		x.SendFrame(hdr.Key, hdr.Version, [][]byte{x.Frame()[hdr.HeaderLen:]}, func(b []byte, _ error) { x.Reply([][]byte{b}) })
	}}
	for _, h := range []requestHandler{noHandler{}, answers} {
		for _, cuts := range [][]byte{nil, {0}, {20, 3}} {
			sent, answer := converse(t, h, req, cuts)
			codes, all := errorCodes(reflect.ValueOf(answer).Elem()), bytes.Join(sent, nil)
			if reads(kmsg.Key(req.Key()), kind) {
				require.True(t, bytes.HasSuffix(all, body), "a reader's request is unchanged")
				require.Empty(t, codes)
				continue
			}
			require.NotEmpty(t, codes, "the client hears of the refusal")
			if req.Key() == protocol.KeyProduce && kind == "transaction" {
				require.Equal(t, slices.Repeat([]int16{kerr.TransactionalIDAuthorizationFailed.Code}, 4), codes)
				require.NotContains(t, string(all), "\x03app", "no topic is left")
				continue
			}
			require.NotContains(t, string(all), name)
			require.NotContains(t, string(all), string(id[:]))
			// Topics are refused one by one, except in a StreamsGroupHeartbeat, and so are the groups of a DeleteGroups.
			topicByTopic := kind == "topic" && req.Key() != protocol.KeyStreamsGroupHeartbeat
			if topicByTopic || kmsg.Key(req.Key()) == kmsg.DeleteGroups {
				require.Len(t, sent, 1, "the other entries reach the broker")
				told := answer.AppendTo(nil)
				require.True(t, bytes.Contains(told, []byte(name)) || bytes.Contains(told, id[:]), "the answer names what was refused")
			}
		}
	}
}

// A tool that prunes unknown topics, and a producer, meet a cluster through each kind of listener.
func TestOwnTopicsSurviveClients(t *testing.T) {
	const ledger, spool, drill = "__lockstep_ledger", "__lockstep_spool_t", "__lockstep_drill_1_0"
	for _, way := range []string{"plain", "source", "destination"} {
		t.Run(way, func(t *testing.T) {
			proxytest.LeakCheck(t)
			cluster := fakekafka.Start(t, kfake.NumBrokers(1),
				kfake.SeedTopics(1, ledger, spool, drill, "a", "b"), kfake.AllowAutoTopicCreation())
			first := freePorts(t, 2)
			p := testProxy(t, "", func(o *Options) {
				o.Dial, o.Bootstrap = nil, cluster.ListenAddrs()
				o.Listeners[0].FirstPort, o.Listeners[0].LastPort = first, first+1
				if way != "plain" {
					o.Listeners[0].Cutover = "m"
					o.Sources = map[string]Source{"m": {Bootstrap: cluster.ListenAddrs()}}
				}
			})
			shown := p.destination.cluster
			if side, front := map[string]epoch.Side{"source": epoch.SideSource, "destination": epoch.SideDestination}[way]; front {
				p.Front("m").Open(side, 0)
				shown = p.Front("m").clusterOn(side)
			}
			ctx, cancel := context.WithTimeout(t.Context(), testPatience)
			defer cancel()
			client := func(addr string, opts ...kgo.Opt) *kgo.Client {
				cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(addr))...)
				require.NoError(t, err)
				t.Cleanup(cl.Close)
				return cl
			}
			direct := client(cluster.ListenAddrs()[0])
			cl := client(p.Addr().String(), kgo.ConsumeTopics(ledger))
			require.NoError(t, direct.ProduceSync(ctx, &kgo.Record{Topic: ledger, Value: []byte("state")}).FirstErr())
			topics, err := kadm.NewClient(direct).ListTopics(ctx)
			require.NoError(t, err)

			// This client has the id from elsewhere, as from another instance.
			raw := dialRaw(t, p)
			byID := &kmsg.ProduceRequest{
				Version: 13,
				Acks:    1,
				Topics:  []kmsg.ProduceRequestTopic{{TopicID: topics[spool].ID, Partitions: make([]kmsg.ProduceRequestTopicPartition, 1)}},
			}
			eventually(t, "the brokers are known", func() bool { return shown.topology.versions(-1) != nil })
			eventually(t, "the id is known", func() bool {
				raw.send(request(protocol.KeyProduce, 13, 1, nil, byID.AppendTo(nil)))
				_, body := raw.answer()
				return bytes.Contains(body, []byte("is Lockstep's own"))
			})

			for _, r := range cl.ProduceSync(ctx, &kgo.Record{Topic: "a"}, &kgo.Record{Topic: ledger}, &kgo.Record{Topic: drill}) {
				require.Equal(t, r.Record.Topic == ledger, r.Err != nil, "%s: %v", r.Record.Topic, r.Err)
			}
			require.Equal(t, "state", string(cl.PollFetches(ctx).Records()[0].Value))

			asked, err := (&kmsg.MetadataRequest{AllowAutoTopicCreation: true, Topics: []kmsg.MetadataRequestTopic{
				{Topic: new("__lockstep_stops")}, {Topic: new("new")}, {Topic: new(ledger)},
			}}).RequestWith(ctx, cl)
			require.NoError(t, err)
			require.Len(t, asked.Topics, 3)

			deleted, err := kadm.NewClient(cl).DeleteTopics(ctx, ledger, "a", drill)
			require.NoError(t, err)
			require.ErrorIs(t, deleted[ledger].Err, kerr.PolicyViolation)
			require.Contains(t, deleted[ledger].ErrMessage, "at the brokers")
			require.NoError(t, deleted["a"].Err)
			gone, err := (&kmsg.DeleteTopicsRequest{
				Topics: []kmsg.DeleteTopicsRequestTopic{{TopicID: topics[spool].ID}, {TopicID: topics["b"].ID}},
			}).RequestWith(ctx, cl)
			require.NoError(t, err)
			require.Equal(t, []int16{kerr.PolicyViolation.Code}, errorCodes(reflect.ValueOf(*gone)))

			ends, err := kadm.NewClient(client(cluster.ListenAddrs()[0])).ListEndOffsets(ctx)
			require.NoError(t, err)
			left := map[string]int64{}
			ends.Each(func(o kadm.ListedOffset) { left[o.Topic] += o.Offset })
			require.Equal(t, map[string]int64{ledger: 1, spool: 0, "new": 0}, left)
		})
	}
}
