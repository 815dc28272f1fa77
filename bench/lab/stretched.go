package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Stretched is one cluster with a broker at each of two sites. Broker 2 reaches broker 1 only through a relay, which the
// caller starts.
type Stretched struct {
	*testkafka.Cluster
	Link Relayed

	ports *testkafka.Ports
}

// StretchedPartitions is the size of its topics. Each partition is replicated over a connection of its own.
const StretchedPartitions = 4

// Stretched starts that cluster at the first call. It ends with the lab.
func (l *Lab) Stretched(ctx context.Context) (*Stretched, error) {
	if l.stretched != nil {
		return l.stretched, nil
	}
	ports, err := testkafka.ReservePorts(3)
	if err != nil {
		return nil, err
	}
	s := &Stretched{Link: Relayed{Outer: ports.Addr(0), Inner: ports.Addr(1)}, ports: ports}
	o := l.broker("stretched",
		testkafka.Listener{Name: "LINK", Broker: 1, Listen: s.Link.Inner, Advertised: s.Link.Outer},
		testkafka.Listener{Name: "LINK", Broker: 2, Listen: ports.Addr(2), Advertised: ports.Addr(2)})
	o.Brokers = 2
	maps.Copy(o.Props, patientReplicas(2))
	maps.Copy(o.Props, map[string]string{
		"inter.broker.listener.name": "LINK", "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LINK:PLAINTEXT",
		"num.replica.fetchers": fmt.Sprint(StretchedPartitions), "replica.socket.receive.buffer.bytes": "-1",
	})
	s.Cluster, err = testkafka.Up(ctx, l.Dir, o)
	if err != nil {
		ports.Release()
		return nil, fmt.Errorf("start the stretched cluster: %w", err)
	}
	l.stretched = s
	return s, nil
}

// Create makes a topic whose leaders are all on broker 1, and whose writes wait for broker 2.
func (s *Stretched) Create(ctx context.Context, topic string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(s.Seeds()...))
	if err != nil {
		return err
	}
	defer cl.Close()
	t := kmsg.CreateTopicsRequestTopic{
		Topic: topic, NumPartitions: -1, ReplicationFactor: -1,
		Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "min.insync.replicas", Value: new("2")}},
	}
	for p := range int32(StretchedPartitions) {
		t.ReplicaAssignment = append(t.ReplicaAssignment,
			kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: p, Replicas: []int32{1, 2}})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = append(req.Topics, t)
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		for _, made := range resp.Topics {
			err = errors.Join(err, kerr.ErrorForCode(made.ErrorCode))
		}
	}
	if err != nil {
		return fmt.Errorf("create topic %s: %w", topic, err)
	}
	return nil
}
