package ledger

import (
	"fmt"
	"time"
)

// Command is the ledger entry that requests a change of a mirrored partition's state, such as a failover or a pause. Any instance may write
// a command. The instance that mirrors the partition carries the command out if Seq is above [PartitionState.CommandSeq]. That instance
// then updates CommandSeq, so each command runs once.
type Command struct {
	Mirror    string
	Topic     string
	Partition int32

	Desired State // MIRRORING, PAUSED, STOPPED, or "" for no change
	// Seq rises with each command. It is the Unix time in ms, or the previous Seq plus one if that is higher.
	Seq          int64
	Recover      bool // whether to return from FAILED to the previous state, and reset the count of retries
	DiscardLocal bool // whether a failback may hide this cluster's diverged records
	By           Origin
	At           time.Time
	// CatchUp makes a failover wait until the partition is mirrored up to the source's end offset. The command stays pending meanwhile. So
	// if another instance takes the partition over, that instance carries the command out from the beginning.
	CatchUp bool
}

// Key is the command's key in the ledger topic.
func (c *Command) Key() string { return CommandKey(c.Topic, c.Partition) }

// commandJSON is the JSON form in which a [Command] for a mirrored partition is stored in the ledger topic.
type commandJSON struct {
	V         int    `json:"v"`
	Mirror    string `json:"mirror"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`

	Desired      State     `json:"desired,omitempty"`
	Seq          int64     `json:"seq"`
	Recover      bool      `json:"recover,omitempty"`
	DiscardLocal bool      `json:"discardLocal,omitempty"`
	By           string    `json:"by,omitempty"`
	At           time.Time `json:"at"`
	CatchUp      bool      `json:"catchUp,omitempty" since:"3"`
}

func decodeCommand(k Key, value []byte) (*Command, error) {
	var j commandJSON
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	switch {
	case j.Topic != k.Topic || j.Partition != k.Partition:
		return nil, fmt.Errorf("the value is about %s", CommandKey(j.Topic, j.Partition))
	case j.Desired != "" && !j.Desired.Valid():
		return nil, fmt.Errorf("unknown desired state %q", j.Desired)
	}
	return &Command{
		Mirror: j.Mirror, Topic: j.Topic, Partition: j.Partition, Desired: j.Desired, Seq: j.Seq,
		Recover: j.Recover, DiscardLocal: j.DiscardLocal, By: decodeOrigin(j.By), At: j.At, CatchUp: j.CatchUp,
	}, nil
}

// Encode returns the command as JSON, in the oldest format version that can represent it.
func (c *Command) Encode() ([]byte, error) {
	return marshal(KindCommand, c.Key(), &commandJSON{
		Mirror: c.Mirror, Topic: c.Topic, Partition: c.Partition, Desired: c.Desired, Seq: c.Seq,
		Recover: c.Recover, DiscardLocal: c.DiscardLocal, By: c.By.String(), At: c.At, CatchUp: c.CatchUp,
	})
}
