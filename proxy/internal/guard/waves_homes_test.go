package guard

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// movedFront is an exchange of a wave. The names of topics and groups say where they live.
type movedFront struct {
	Exchange
	req      kmsg.Request
	down     error // of the source
	side     epoch.Side
	adopted  []string
	broker   func(kmsg.Request) kmsg.Response
	admitted bool
	changed  bool
	answer   []byte
	logged   []string
}

func (*movedFront) Topic(name string, _ [16]byte) waves.Home {
	return map[string]waves.Home{
		"stays": {Mirror: "m", Copied: true}, "named": {Mirror: "w"}, "fenced": {Mirror: "w", Moving: true},
		"moved": {Mirror: "w", Side: epoch.SideDestination},
	}[name]
}

func (f *movedFront) Group(name string) (waves.Home, bool) {
	return f.Topic(name, [16]byte{}), name != "asleep" && name != "new"
}

func (f *movedFront) Header() protocol.RequestHeader {
	return protocol.RequestHeader{Key: f.req.Key(), Version: f.req.GetVersion()}
}
func (f *movedFront) Frame() []byte                   { return f.req.AppendTo(nil) }
func (*movedFront) ClosedRules() *waves.Rules         { return nil }
func (*movedFront) TopicNames() *TopicNameCache       { return new(TopicNameCache) }
func (*movedFront) Release([]byte)                    {}
func (*movedFront) Joined(string) bool                { return false }
func (f *movedFront) Admit(body []byte, _ moved.Edit) { f.admitted, f.changed = true, body != nil }
func (f *movedFront) Reply(body [][]byte)             { f.answer = body[0] }
func (f *movedFront) LogHomeRefusal(why string)       { f.logged = append(f.logged, why) }
func (f *movedFront) Homes() (waves.Homes, epoch.Side) {
	return sourceOf{f}, f.side
}

func (f *movedFront) Send(req kmsg.Request, cb func([]byte, error)) {
	answer := req.ResponseKind()
	if f.broker != nil {
		answer = f.broker(req)
		answer.SetVersion(req.GetVersion())
	}
	cb(answer.AppendTo(nil), nil)
}

func (*movedFront) UpstreamVersion(int16) (_, _ int16, _ bool) { return 0, 12, true }

func (*movedFront) RunOffLoop(work func(context.Context), then func()) {
	work(context.Background())
	then()
}

type sourceOf struct{ *movedFront }

func (s sourceOf) Find(context.Context, []string) (map[string]waves.Home, error) {
	if s.down != nil {
		return nil, s.down
	}
	return map[string]waves.Home{"asleep": {Mirror: "m"}}, nil
}

func (sourceOf) Anchors(context.Context, []string) (map[string]string, error) {
	return map[string]string{"anchored": "moved"}, nil
}

func (s sourceOf) Birthplace(name string) (waves.Home, bool) {
	if strings.HasPrefix(name, "unnamed") && !slices.Contains(s.adopted, name) {
		return waves.Home{Mirror: "m"}, false
	}
	return s.Topic(name, [16]byte{}), true
}

func (sourceOf) Name([16]byte) string { return "" }

func (sourceOf) Homeless(name string) bool { return strings.HasPrefix(name, "unnamed") }

func (s sourceOf) Claim(_ context.Context, side epoch.Side, topics []string, _ bool) (map[string]waves.Home, error) {
	switch {
	case s.down != nil:
		return nil, s.down
	case topics[0] == "unnamed-there":
		side = side.Other()
	default:
		s.adopted = topics
	}
	return map[string]waves.Home{topics[0]: {Mirror: "m", Side: side}}, nil
}

func (s sourceOf) Ask(_ context.Context, _ epoch.Side, req kmsg.Request) (kmsg.Response, error) {
	if s.down != nil {
		return nil, s.down
	}
	return configsOf(req, "home"), nil
}

// configsOf responds for each resource with one config, and denies the topic "named".
func configsOf(req kmsg.Request, key string) kmsg.Response {
	a := kmsg.NewPtrDescribeConfigsResponse()
	for _, r := range req.(*kmsg.DescribeConfigsRequest).Resources {
		one := kmsg.DescribeConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName}
		if r.ResourceName == "named" && key != "home" {
			one.ErrorCode = kerr.TopicAuthorizationFailed.Code
		} else {
			one.Configs = []kmsg.DescribeConfigsResponseResourceConfig{{Name: key}}
		}
		a.Resources = append(a.Resources, one)
	}
	return a
}

// code returns the first error code of the response, or 0 if the request was admitted.
func (f *movedFront) code(t *testing.T) int16 {
	t.Helper()
	Handle(f)
	if f.admitted {
		return 0
	}
	answer := f.req.ResponseKind()
	require.NoError(t, answer.ReadFrom(f.answer))
	a := reflect.ValueOf(answer).Elem()
	if groups := a.FieldByName("Groups"); groups.IsValid() && groups.Len() > 0 {
		a = groups.Index(0)
	}
	return firstCode(a)
}

// firstCode returns the first error code at any level of a response.
func firstCode(a reflect.Value) int16 {
	if f := a.FieldByName("ErrorCode"); f.IsValid() && f.Int() != 0 {
		return int16(f.Int())
	}
	for _, list := range listFields() {
		if entries := a.FieldByName(list); entries.IsValid() && entries.Len() > 0 {
			return firstCode(entries.Index(0))
		}
	}
	return 0
}

func TestAChangeIsRefusedAwayFromItsHome(t *testing.T) {
	config := func(kind kmsg.ConfigResourceType, name string) kmsg.Request {
		return &kmsg.IncrementalAlterConfigsRequest{
			Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kind, ResourceName: name}},
		}
	}
	create := func(name string) kmsg.Request {
		return &kmsg.CreateTopicsRequest{Version: 5, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: name}}}
	}
	commit := func(group string, generation int32) kmsg.Request {
		return &kmsg.OffsetCommitRequest{Version: 8, Group: group, Generation: generation, Topics: []kmsg.OffsetCommitRequestTopic{
			{Topic: "stays", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}},
		}}
	}
	const topic, group = kmsg.ConfigResourceTypeTopic, kmsg.ConfigResourceTypeGroupConfig
	for i, c := range []struct {
		req  kmsg.Request
		down error
		want *kerr.Error // nil if it is admitted
	}{
		{req: config(topic, "stays"), want: kerr.PolicyViolation},
		{req: config(topic, "fenced"), want: kerr.RequestTimedOut},
		{req: config(topic, "moved")},
		{req: config(topic, "own")},
		{req: config(group, "stays"), want: kerr.GroupAuthorizationFailed},
		{req: create("named"), want: kerr.PolicyViolation},
		{req: create("stays")},
		{
			req: &kmsg.AddPartitionsToTxnRequest{
				Version: 3,
				Topics:  []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "stays", Partitions: []int32{0}}},
			},
			want: kerr.TopicAuthorizationFailed,
		},
		{req: commit("stays", -1), want: kerr.GroupAuthorizationFailed},
		{req: commit("asleep", -1), want: kerr.GroupAuthorizationFailed},
		{req: commit("asleep", 3)},
		{req: commit("new", -1)},
		{req: commit("new", -1), down: errors.New("it is down"), want: kerr.CoordinatorLoadInProgress},
		{req: commit("own", -1), down: errors.New("it is down")},
		{req: &kmsg.DeleteGroupsRequest{Groups: []string{"asleep"}}, want: kerr.GroupAuthorizationFailed},
		{req: &kmsg.OffsetDeleteRequest{Group: "fenced"}, want: kerr.CoordinatorLoadInProgress},
		{req: &kmsg.AlterShareGroupOffsetsRequest{GroupID: "stays"}, want: kerr.GroupAuthorizationFailed},
		{req: &kmsg.DeleteShareGroupOffsetsRequest{GroupID: "asleep"}, want: kerr.GroupAuthorizationFailed},
	} {
		f := &movedFront{req: c.req, down: c.down, side: epoch.SideDestination}
		Handle(f)
		require.Equal(t, c.want == nil, f.admitted, "case %d", i)
		if c.want != nil {
			answer := c.req.ResponseKind()
			require.NoError(t, answer.ReadFrom(f.answer))
			require.Equal(t, c.want.Code, firstCode(reflect.ValueOf(answer).Elem()), "case %d", i)
			require.Len(t, f.logged, 1, "case %d", i)
		}
	}
}

func TestEveryAPIHasARuleForWavesThatAreApart(t *testing.T) {
	for _, api := range protocol.APIs() {
		require.NotZero(t, api.Apart, api.Name)
		q := reflect.ValueOf(kmsg.RequestForKey(api.Key)).Elem()
		for _, field := range []string{"Group", "GroupID", "Groups", "GroupIDs"} {
			require.False(t, api.Advertised() && api.Apart == protocol.ApartOwn && q.FieldByName(field).IsValid(),
				"%s names a group", api.Name)
		}
	}
}

func TestAQuestionIsRefusedAwayFromItsHome(t *testing.T) {
	const source, destination = epoch.SideSource, epoch.SideDestination
	ends := func(topic string) kmsg.Request {
		return &kmsg.ListOffsetsRequest{
			Version: 7,
			Topics:  []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{}}}},
		}
	}
	inMoved := []kmsg.OffsetFetchRequestTopic{{Topic: "moved", Partitions: []int32{0}}}
	commit := func(topic string, generation int32) kmsg.Request {
		return &kmsg.OffsetCommitRequest{Version: 8, Group: "stays", Generation: generation, Topics: []kmsg.OffsetCommitRequestTopic{
			{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}},
		}}
	}
	topic, group := kerr.TopicAuthorizationFailed.Code, kerr.GroupAuthorizationFailed.Code
	for i, c := range []struct {
		side epoch.Side
		req  kmsg.Request
		want int16
	}{
		{source, ends("moved"), topic},
		{source, ends("fenced"), 0},
		{destination, ends("stays"), 0},
		{
			source, &kmsg.OffsetForLeaderEpochRequest{
				Version: 4,
				Topics: []kmsg.OffsetForLeaderEpochRequestTopic{
					{Topic: "moved", Partitions: make([]kmsg.OffsetForLeaderEpochRequestTopicPartition, 1)},
				},
			}, topic,
		},
		{
			destination, &kmsg.DescribeProducersRequest{
				Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "stays", Partitions: []int32{0}}},
			}, topic,
		},
		{source, &kmsg.OffsetFetchRequest{Version: 7, Group: "moved", Topics: inMoved}, group},
		{source, &kmsg.OffsetFetchRequest{Version: 7, Group: "stays", Topics: inMoved}, 0},
		{source, &kmsg.OffsetFetchRequest{Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{{Group: "moved"}}}, group},
		{
			source, &kmsg.OffsetFetchRequest{
				Version: 9,
				Groups:  []kmsg.OffsetFetchRequestGroup{{Group: "stays", Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "moved"}}}},
			}, 0,
		},
		{source, &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "moved"}}}, group},
		{source, &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{"moved"}}, group},
		{destination, &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{"asleep"}}, group},
		{destination, &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{"new"}}, 0},
		{destination, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{"stays"}}, group},
		{destination, &kmsg.ShareGroupDescribeRequest{Version: 1, GroupIDs: []string{"stays"}}, group},
		{destination, &kmsg.StreamsGroupDescribeRequest{Groups: []string{"stays"}}, group},
		// The offsets in a moved topic are the destination's.
		{source, commit("moved", -1), topic},
		{source, commit("moved", 3), 0},
		{source, commit("stays", -1), 0},
		{source, &kmsg.DeleteGroupsRequest{Groups: []string{"anchored"}}, group},
		{source, &kmsg.DeleteGroupsRequest{Groups: []string{"stays"}}, 0},
	} {
		require.Equal(t, c.want, (&movedFront{req: c.req, side: c.side}).code(t), "case %d", i)
	}
}

func TestListsAndConfigsAreTrueWhileWavesAreApart(t *testing.T) {
	f := &movedFront{req: kmsg.NewPtrListGroupsRequest(), side: epoch.SideDestination, broker: func(kmsg.Request) kmsg.Response {
		return &kmsg.ListGroupsResponse{Groups: []kmsg.ListGroupsResponseGroup{{Group: "stays"}, {Group: "asleep"}, {Group: "moved"}}}
	}}
	Handle(f)
	listed := kmsg.NewPtrListGroupsResponse()
	require.NoError(t, listed.ReadFrom(f.answer))
	require.Equal(t, []kmsg.ListGroupsResponseGroup{{Group: "moved"}}, listed.Groups)

	q := &kmsg.DescribeConfigsRequest{Version: 4}
	for _, name := range []string{"stays", "moved", "named"} {
		q.Resources = append(q.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic,
			ResourceName: name,
		})
	}
	for down, want := range map[error][]string{nil: {"home", "own", "29"}, errors.New("it is down"): {"7", "own", "29"}} {
		f = &movedFront{
			req:    q,
			side:   epoch.SideDestination,
			down:   down,
			broker: func(q kmsg.Request) kmsg.Response { return configsOf(q, "own") },
		}
		Handle(f)
		a, got := &kmsg.DescribeConfigsResponse{Version: 4}, []string{}
		require.NoError(t, a.ReadFrom(f.answer))
		for _, r := range a.Resources {
			if r.ErrorCode != 0 {
				got = append(got, fmt.Sprint(r.ErrorCode))
			} else {
				got = append(got, r.Configs[0].Name)
			}
		}
		require.Equal(t, want, got)
	}
}

func TestAClientClaimsOnlyWhatItMayCreate(t *testing.T) {
	broker := func(req kmsg.Request) kmsg.Response {
		if q, ok := req.(*kmsg.MetadataRequest); ok {
			return &kmsg.MetadataResponse{
				Topics: []kmsg.MetadataResponseTopic{{Topic: q.Topics[0].Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code}},
			}
		}
		q := req.(*kmsg.CreateTopicsRequest)
		require.True(t, q.ValidateOnly)
		a := kmsg.CreateTopicsResponseTopic{Topic: q.Topics[0].Topic}
		if a.Topic == "unnamed-denied" {
			a.ErrorCode = kerr.TopicAuthorizationFailed.Code
		}
		return &kmsg.CreateTopicsResponse{Topics: []kmsg.CreateTopicsResponseTopic{a}}
	}
	for name, want := range map[string]int16{
		"unnamed":        0,
		"unnamed-denied": kerr.TopicAuthorizationFailed.Code,
		"unnamed-there":  kerr.TopicAlreadyExists.Code,
		"named":          kerr.PolicyViolation.Code,
	} {
		f := &movedFront{
			req:    &kmsg.CreateTopicsRequest{Version: 5, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: name}}},
			side:   epoch.SideDestination,
			broker: broker,
		}
		require.Equal(t, want, f.code(t), name)
		require.Equal(t, name == "unnamed", len(f.adopted) > 0, name)

		f = &movedFront{
			req:    &kmsg.MetadataRequest{Version: 9, AllowAutoTopicCreation: true, Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}},
			side:   epoch.SideDestination,
			broker: broker,
		}
		Handle(f)
		require.Equal(t, name == "unnamed", len(f.adopted) > 0, name)
		require.Equal(t, name == "named" || name == "unnamed-there", f.changed, "%s is taken out of the request", name)
	}
}

// withRights responds as a broker does for a client that has some rights on every topic, and none on a group.
func withRights(t *testing.T, ops int32) func(kmsg.Request) kmsg.Response {
	return func(req kmsg.Request) kmsg.Response {
		a, code := req.ResponseKind(), kerr.TopicAuthorizationFailed.Code
		switch q := req.(type) {
		case *kmsg.MetadataRequest:
			require.False(t, q.AllowAutoTopicCreation)
			return &kmsg.MetadataResponse{Topics: []kmsg.MetadataResponseTopic{{Topic: q.Topics[0].Topic, AuthorizedOperations: ops}}}
		case *kmsg.FindCoordinatorRequest:
			return a
		case *kmsg.DescribeGroupsRequest:
			code = kerr.GroupAuthorizationFailed.Code
		default:
			sent := kmsg.RequestForKey(req.Key())
			require.NoError(t, protocol.DecodeBody(req.GetVersion(), req.AppendTo(nil), sent))
			require.True(t, reflect.ValueOf(sent).Elem().FieldByName("ValidateOnly").Bool())
		}
		fillRefusal(reflect.ValueOf(req).Elem(), reflect.ValueOf(a).Elem(), brokerRefusal(code, nil))
		return a
	}
}

func TestAClientWithoutTheRightHearsNothingOfWaves(t *testing.T) {
	const topic = kmsg.ConfigResourceTypeTopic
	for _, req := range []kmsg.Request{
		&kmsg.DeleteTopicsRequest{Version: 5, TopicNames: []string{"stays"}},
		&kmsg.DeleteRecordsRequest{
			Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "stays", Partitions: make([]kmsg.DeleteRecordsRequestTopicPartition, 1)}},
		},
		&kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{ResourceType: topic, ResourceName: "stays"}}},
		&kmsg.IncrementalAlterConfigsRequest{
			Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: topic, ResourceName: "fenced"}},
		},
		&kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "stays"}}},
		&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "named"}}},
		&kmsg.AddPartitionsToTxnRequest{Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "fenced", Partitions: []int32{0}}}},
		&kmsg.AddPartitionsToTxnRequest{Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "unnamed", Partitions: []int32{0}}}},
		&kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "stays", Partitions: []int32{0}}}},
		&kmsg.ConsumerGroupDescribeRequest{Groups: []string{"stays"}},
	} {
		name, want := kmsg.NameForKey(req.Key()), kerr.TopicAuthorizationFailed
		if strings.Contains(name, "Group") {
			want = kerr.GroupAuthorizationFailed
		}
		f := &movedFront{req: req, side: epoch.SideDestination, broker: withRights(t, 1<<kmsg.ACLOperationDescribe)}
		require.Equal(t, want.Code, f.code(t), name)
		require.NotContains(t, string(f.answer), "mirror", name)
		require.Empty(t, f.logged, name)
		require.Empty(t, f.adopted, name)
	}
}

func TestOnlyWhatTheBrokerAllowsCounts(t *testing.T) {
	id := [16]byte{1}
	facts := func() []waves.Fact {
		return []waves.Fact{{Kind: waves.Writes, Name: "a"}, {Kind: waves.Writes, Name: "b"}, {Kind: waves.Transacts, Name: "t"}}
	}
	produced := func(a, b *kerr.Error) []byte {
		return (&kmsg.ProduceResponse{Version: 9, Topics: []kmsg.ProduceResponseTopic{
			{
				Topic:      "a",
				Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: a.Code}},
			}, {Topic: "b", Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: b.Code}}},
		}}).AppendTo(nil)
	}
	require.Equal(t, facts()[1:],
		AuthorisedFacts(protocol.KeyProduce, 9, produced(kerr.TopicAuthorizationFailed, kerr.NotLeaderForPartition), facts()))
	require.Empty(t, AuthorisedFacts(protocol.KeyProduce, 9,
		produced(kerr.TransactionalIDAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed), facts()))
	for code, want := range map[[2]int16]int{{}: 1, {0, kerr.TopicAuthorizationFailed.Code}: 0, {kerr.FetchSessionIDNotFound.Code}: 0} {
		a := &kmsg.FetchResponse{
			Version:   13,
			ErrorCode: code[0],
			Topics:    []kmsg.FetchResponseTopic{{TopicID: id, Partitions: []kmsg.FetchResponseTopicPartition{{ErrorCode: code[1]}}}},
		}
		require.Len(t, AuthorisedFacts(protocol.KeyFetch, 13, a.AppendTo(nil), []waves.Fact{
			{Kind: waves.Reads, ByID: true, Name: string(id[:])},
		}), want, code)
	}
}
