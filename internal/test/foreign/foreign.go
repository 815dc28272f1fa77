// Package foreign tests the proxy with the Kafka client libraries that people use, in several languages, as black boxes. Each language has
// one program, called a driver. A driver runs the same test cases with one of its libraries, and prints what the client observed, as one
// JSON object per line. The drivers check nothing themselves: this package decides whether their output is correct.
package foreign

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Case names a test scenario, such as producing or transactions, that each Kafka client library runs through Lockstep's proxy.
type Case string

// These are the test cases, in the order in which the drivers run them.
const (
	// Produce writes batches with each of the client's codecs to an ordinary topic.
	Produce Case = "produce"
	// Group reads an ordinary topic of the destination and the mirrored topics in a classic consumer group. One member reads half of the
	// records, commits and leaves. Another member then reads the rest.
	Group Case = "group"
	// Admin creates, describes and deletes a topic, lists the groups, and requests a mirrored topic's offsets.
	Admin Case = "admin"
	// Txn commits a transaction, aborts a second, and commits a third together with a group's offsets. It then reads the topic with
	// read_committed.
	Txn Case = "txn"
	// KIP848 is like Group, but uses the group protocol of KIP-848.
	KIP848 Case = "kip848"
	// Share reads the ordinary topic in one share group, and the mirrored topic in another share group.
	Share Case = "share"
	// Streams counts the words of a mirrored topic with Kafka Streams and exactly_once_v2. The application is restarted during the count.
	Streams Case = "streams"
	// Tools runs Kafka's own command-line tools.
	Tools Case = "tools"
	// Reauth keeps one connection open for longer than a SASL session lasts. Only the driver Node has this case, and [Cases] doesn't return
	// it.
	Reauth Case = "reauth"
	// End reads each mirrored topic until the client's position reaches the end offset that the broker reports, or for at most 30 s. In its
	// output lines, Session is the isolation level, and Offset is the position. [Cases] doesn't return this case.
	End Case = "end"
)

// Cases returns the standard test cases, in the order in which they run.
func Cases() []Case { return []Case{Produce, Group, Admin, Txn, KIP848, Share, Streams, Tools} }

// Client describes one version of a Kafka client library that Lockstep is tested with, and which test cases and codecs the library
// supports.
type Client struct {
	// Name is a short name, which is used in the names of topics and groups.
	Name string
	// Library is the library's name and version, for display.
	Library string
	// Driver is the program that runs the library.
	Driver Driver
	// Cases are the test cases that the client supports. For each other case, Lacks gives the reason why the client doesn't support it.
	Cases []Case
	Lacks map[Case]string
	// Codecs are the compression codecs that the client can write and read.
	Codecs []oracle.Codec
	// Long is set if the client runs only in the long tests.
	Long bool
}

// Title returns the library's name and version, for a row of a table.
func (c Client) Title() string {
	name, _, _ := strings.Cut(strings.Replace(c.Library, ", Kafka Streams and tools", "", 1), " (")
	return name
}

// Has reports whether the client supports a test case.
func (c Client) Has(k Case) bool {
	for _, x := range c.Cases {
		if x == k {
			return true
		}
	}
	return false
}

// Job holds the arguments for one run of a program that tests a Kafka client library: the bootstrap address, the topics, the library and
// the test cases.
type Job struct {
	Bootstrap string
	// Prefix begins the names of all topics and groups. The topics PREFIX-CLIENT (with two partitions) and PREFIX-CLIENT-txn (with one
	// partition) must exist. The groups are named PREFIX-CLIENT-CASE-TOPIC.
	Prefix string
	// Mirrored lists the mirrored topics, each with its number of records. A test case that needs only one topic uses the first.
	Mirrored []Topic
	// Client names the library to test, and Cases are the test cases to run.
	Client string
	Cases  []Case
	// SASL is user:password for SASL PLAIN, or "" for no login. Only the driver Node supports it.
	SASL string
}

// Topic names a mirrored topic with one partition that a tested client reads, and gives the topic's number of records.
type Topic struct {
	Name  string
	Count int
}

// Line is one JSON line of output from a program that tests a Kafka client library. Most lines report something that the client observed,
// such as a record. The last line of each test case has Done or Error set.
type Line struct {
	Client string `json:"client"`
	Case   Case   `json:"case"`
	Done   bool   `json:"done"`
	Error  string `json:"error"`
	Millis int64  `json:"ms"`

	// The following fields describe a record that was written or read. Codec is set only for a written record.
	Topic     string `json:"topic"`
	Session   int    `json:"session"`
	Partition int32  `json:"p"`
	Offset    int64  `json:"o"`
	Key       []byte `json:"k"`
	Value     []byte `json:"v"`
	Codec     string `json:"codec"`

	// Told is the end offset that the broker reported to the client in the case End.
	Told int64 `json:"told"`
	// Admin holds the results of the case Admin. Each driver's admin code fills it in.
	Admin *AdminView `json:"admin"`
	// Text is a tool's output.
	Text string `json:"text"`
	// Counts are the words that Streams counted.
	Counts map[string]int64 `json:"counts"`
}

// AdminView holds the results of a tested client library's admin calls, such as the brokers' addresses and the list of groups.
type AdminView struct {
	// Partitions is the number of partitions of the created topic, and Addresses are the addresses of all brokers.
	Partitions int      `json:"partitions"`
	Addresses  []string `json:"addresses"`
	Groups     []string `json:"groups"`
	// Start and End are the mirrored topic's offsets. They are −1 if the client has no call that returns them.
	Start int64 `json:"start"`
	End   int64 `json:"end"`
}

// Run runs a job with a driver, waits until the driver exits, and returns the driver's output.
func Run(ctx context.Context, d Driver, j Job) ([]Line, error) {
	tmp, remove, err := testkafka.Scratch("lockstep-driver")
	if err != nil {
		return nil, err
	}
	defer remove()
	args, err := d.command(ctx, tmp)
	if err != nil {
		return nil, err
	}
	var topics, cases []string
	for _, t := range j.Mirrored {
		topics = append(topics, fmt.Sprintf("%s:%d", t.Name, t.Count))
	}
	for _, c := range j.Cases {
		cases = append(cases, string(c))
	}
	args = append(args, "bootstrap="+j.Bootstrap, "prefix="+j.Prefix, "mirrored="+strings.Join(topics, ","),
		"client="+j.Client, "cases="+strings.Join(cases, ","))
	if j.SASL != "" {
		args = append(args, "sasl="+j.SASL)
	}
	cmd := testkafka.Command(ctx, args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "TMPDIR="+tmp)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	runErr := cmd.Run()
	var lines []Line
	in := bufio.NewScanner(&stdout)
	in.Buffer(nil, 64<<20)
	for in.Scan() {
		if !bytes.HasPrefix(in.Bytes(), []byte("{")) {
			continue // some libraries write their own messages to standard output
		}
		var l Line
		if err := json.Unmarshal(in.Bytes(), &l); err != nil {
			return lines, fmt.Errorf("foreign: %s printed %q: %w", d, in.Text(), err)
		}
		lines = append(lines, l)
	}
	if runErr != nil {
		return lines, fmt.Errorf("foreign: %s: %w: %s", d, runErr, testkafka.Tail(stderr.String(), 40))
	}
	return lines, in.Err()
}
