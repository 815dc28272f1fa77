package ledger

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Kind is the type of a ledger entry, such as a partition's state, a command or an instance's registration. The form of the entry's key
// determines the kind, and the kind determines how the value is decoded.
type Kind uint8

// These are the kinds of entry, each with the form of its key.
const (
	KindPartitionState Kind = iota + 1 // topic/partition
	KindCheckpoint                     // c/topic/partition
	KindInstance                       // i//id
	KindCommand                        // d/topic/partition
	KindMirror                         // m//name
	KindConfigs                        // t//topic
	KindACLs                           // a//mirror/shard
	KindNote                           // n//subject/id
)

// isGlobal reports whether entries of the kind belong to no mirrored partition.
func (k Kind) isGlobal() bool {
	return k != KindPartitionState && k != KindCheckpoint && k != KindCommand
}

// Key is the parsed key of a ledger entry: the entry's kind, and what the entry is about. A topic's name can't be mistaken for a kind's
// prefix, because topic names contain no slash. For example, "i//3" is the instance with the id 3, while "i/3" is partition 3 of a topic
// named i.
type Key struct {
	Kind      Kind
	Topic     string
	Partition int32
	// ID is the rest of a key that belongs to no partition. Depending on Kind, it is an instance id, a mirror's name, a topic,
	// mirror/shard, or subject/id.
	ID string
}

const (
	checkpointPrefix = "c/"
	instancePrefix   = "i//"
	commandPrefix    = "d/"
	mirrorPrefix     = "m//"
	configsPrefix    = "t//"
	aclsPrefix       = "a//"
	notePrefix       = "n//"
)

// PartitionKey returns the key of a mirrored partition's [PartitionState].
func PartitionKey(topic string, partition int32) string {
	return topic + "/" + strconv.FormatInt(int64(partition), 10)
}

// CheckpointKey returns the key of a mirrored partition's [Checkpoint].
func CheckpointKey(topic string, partition int32) string {
	return checkpointPrefix + PartitionKey(topic, partition)
}

// CommandKey returns the key of the newest [Command] for a mirrored partition.
func CommandKey(topic string, partition int32) string {
	return commandPrefix + PartitionKey(topic, partition)
}

// InstanceKey is the key of an [Instance].
func InstanceKey(id string) string { return instancePrefix + id }

// ConfigsKey is the key of a topic's [TopicConfigs].
func ConfigsKey(topic string) string { return configsPrefix + topic }

// ACLsKey returns the key of one shard of a mirror's [ACLs].
func ACLsKey(mirror string, shard int) string {
	return aclsPrefix + mirror + "/" + strconv.Itoa(shard)
}

// MirrorKey is the key of a mirror's [MirrorSettings].
func MirrorKey(name string) string { return mirrorPrefix + name }

// ParseKey parses a key. It fails for keys that this program never writes.
func ParseKey(b []byte) (Key, error) {
	s := string(b)
	if id, ok := strings.CutPrefix(s, instancePrefix); ok {
		if id == "" {
			return Key{}, errors.New("ledger key " + strconv.Quote(s) + ": no instance id")
		}
		return Key{Kind: KindInstance, ID: id}, nil
	}
	if name, ok := strings.CutPrefix(s, mirrorPrefix); ok {
		if name == "" {
			return Key{}, errors.New("ledger key " + strconv.Quote(s) + ": no mirror name")
		}
		return Key{Kind: KindMirror, ID: name}, nil
	}
	if topic, ok := strings.CutPrefix(s, configsPrefix); ok {
		if !validTopic(topic) {
			return Key{}, errors.New("ledger key " + strconv.Quote(s) + ": no topic")
		}
		return Key{Kind: KindConfigs, ID: topic}, nil
	}
	if id, ok := strings.CutPrefix(s, aclsPrefix); ok {
		mirror, num, _ := strings.Cut(id, "/")
		n, err := strconv.Atoi(num)
		validShard := err == nil && n >= 0 && n < ACLShards
		// A mirror's ACLs are spread over ACLShards entries. Accepting a number such as "01" or "+1" would give one shard a second key.
		if mirror == "" || !validShard || strconv.Itoa(n) != num {
			return Key{}, errors.New("ledger key " + strconv.Quote(s) + ": want a//mirror/shard")
		}
		return Key{Kind: KindACLs, ID: id}, nil
	}
	if id, ok := strings.CutPrefix(s, notePrefix); ok {
		if subject, rest, _ := strings.Cut(id, "/"); subject == "" || rest == "" {
			return Key{}, errors.New("ledger key " + strconv.Quote(s) + ": want n//subject/id")
		}
		return Key{Kind: KindNote, ID: id}, nil
	}
	k := Key{Kind: KindPartitionState}
	rest := s
	if strings.Count(s, "/") == 2 {
		switch s[:2] {
		case checkpointPrefix:
			k.Kind = KindCheckpoint
		case commandPrefix:
			k.Kind = KindCommand
		default:
			return Key{}, fmt.Errorf("ledger key %q: unknown kind", s)
		}
		rest = s[2:]
	}
	topic, num, ok := strings.Cut(rest, "/")
	if !ok || !validTopic(topic) {
		return Key{}, fmt.Errorf("ledger key %q: want topic/partition", s)
	}
	p, err := strconv.ParseInt(num, 10, 32)
	if err != nil || p < 0 || strconv.FormatInt(p, 10) != num {
		return Key{}, fmt.Errorf("ledger key %q: %q is no partition number", s, num)
	}
	k.Topic = topic
	k.Partition = int32(p)
	return k, nil
}

// String returns the key as it is stored in the ledger topic.
func (k Key) String() string {
	switch k.Kind {
	case KindCheckpoint:
		return CheckpointKey(k.Topic, k.Partition)
	case KindCommand:
		return CommandKey(k.Topic, k.Partition)
	case KindInstance:
		return InstanceKey(k.ID)
	case KindMirror:
		return MirrorKey(k.ID)
	case KindConfigs:
		return ConfigsKey(k.ID)
	case KindACLs:
		return aclsPrefix + k.ID
	case KindNote:
		return notePrefix + k.ID
	}
	return PartitionKey(k.Topic, k.Partition)
}

// LedgerPartition returns the ledger partition that stores the key. A mirrored partition's checkpoint and state share a ledger partition,
// so that one instance writes both with one transactional id.
func (k Key) LedgerPartition() int32 {
	if k.Kind == KindNote {
		// A general-purpose entry (note) whose id is a PartitionKey goes to the same ledger partition as that partition's state. So every
		// instance applies the note and the state in the order in which they were written.
		return PartitionFor(noteKeyOf(k).id, Partitions)
	}
	if k.Kind.isGlobal() {
		return PartitionFor(k.String(), Partitions)
	}
	return PartitionFor(PartitionKey(k.Topic, k.Partition), Partitions)
}

// PartitionOf returns the ledger partition that stores a mirrored partition's entries. The instance that is assigned this ledger partition
// mirrors the partition.
func PartitionOf(topic string, partition int32) int32 {
	return PartitionFor(PartitionKey(topic, partition), Partitions)
}

// validTopic reports whether t is a legal topic name, by the rules of org.apache.kafka.common.internals.Topic.validate.
func validTopic(t string) bool {
	if t == "" || len(t) > 249 || t == "." || t == ".." {
		return false
	}
	for i := range len(t) {
		c := t[i]
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '.', c == '_', c == '-':
		default:
			return false
		}
	}
	return true
}

// PartitionFor returns the partition that Kafka's default partitioner chooses for a key in a topic with n partitions. The formula is
// (murmur2(key) & 0x7fffffff) mod n, as in org.apache.kafka.clients.producer.internals.BuiltInPartitioner.
func PartitionFor(key string, n int) int32 {
	return int32((murmur2(key) & 0x7fffffff) % uint32(n))
}

// murmur2 is Austin Appleby's MurmurHash2 with the seed that
// org.apache.kafka.common.utils.Utils.murmur2 uses.
func murmur2(s string) uint32 {
	const (
		seed uint32 = 0x9747b28c
		m    uint32 = 0x5bd1e995
		r           = 24
	)
	h := seed ^ uint32(len(s))
	for ; len(s) >= 4; s = s[4:] {
		k := uint32(s[0]) | uint32(s[1])<<8 | uint32(s[2])<<16 | uint32(s[3])<<24
		k *= m
		k ^= k >> r
		k *= m
		h = h*m ^ k
	}
	switch len(s) {
	case 3:
		h ^= uint32(s[2]) << 16
		fallthrough
	case 2:
		h ^= uint32(s[1]) << 8
		fallthrough
	case 1:
		h ^= uint32(s[0])
		h *= m
	}
	h ^= h >> 13
	h *= m
	h ^= h >> 15
	return h
}
