package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

const clusterHeapMB = 1536

// Replicated returns a lab with the same programs and two new clusters of some
// brokers. New topics get replicas copies, and internal ones up to three. The caller calls end, and not Close.
//
// The JVMs share the machine with many clients, so they keep the tests' quick compiler: the
// optimising one would occupy the CPUs for minutes. A broker that has to wait
// for a CPU is not taken for dead.
func (l *Lab) Replicated(ctx context.Context, name string, brokers, replicas int) (_ *Lab, end func(), err error) {
	var clusters []*testkafka.Cluster
	end = func() {
		for _, c := range clusters {
			remove(c)
		}
	}
	heap := clusterHeapMB / brokers
	for _, side := range []string{"old", "new"} {
		c, err := testkafka.Up(ctx, l.Dir, testkafka.Options{
			Name: name + "-" + side, Brokers: brokers, Heap: fmt.Sprint(heap, "m"), JVMArgs: []string{fmt.Sprint("-Xms", heap/2, "m")},
			LogRoot: l.logs, Logf: l.Logf, Props: patientReplicas(replicas),
		})
		if err != nil {
			end()
			return nil, nil, fmt.Errorf("start the %s cluster: %w", side, err)
		}
		clusters = append(clusters, c)
	}
	site := *l
	site.Source, site.Dest = clusters[0], clusters[1]
	return &site, end, nil
}

// patientReplicas are the settings of brokers that share few CPUs, and whose new topics get so many replicas.
func patientReplicas(replicas int) map[string]string {
	return map[string]string{
		"broker.session.timeout.ms": "30000", "broker.heartbeat.interval.ms": "2000", "controller.quorum.fetch.timeout.ms": "30000",
		"replica.lag.time.max.ms": "30000", "replica.fetch.wait.max.ms": "500", "log.cleaner.backoff.ms": "15000",
		"default.replication.factor": strconv.Itoa(replicas), "min.insync.replicas": strconv.Itoa(min(replicas, 2)),
		// If markers take over 100 ms, the default refuses the next transaction's first batch, and franz-go then waits up to 5 s.
		"add.partitions.to.txn.retry.backoff.max.ms": "2000",
	}
}

// remove ends a cluster and deletes its logs.
func remove(c *testkafka.Cluster) {
	c.Close()
	_ = os.RemoveAll(filepath.Join(c.LogDir(1), "..", "..")) // what is left goes with the lab
}
