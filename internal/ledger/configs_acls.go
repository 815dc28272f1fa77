package ledger

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// The entries in this file list the configs and ACLs that Lockstep has set on the destination, so that Lockstep never removes any others.
// An instance writes such an entry before it changes the configs or ACLs. These writes use no transaction.

// TopicConfigs is the ledger entry that lists the configs that Lockstep has set on a destination topic, with their values. With this list,
// Lockstep never removes a config that somebody else has set.
type TopicConfigs struct {
	Topic string            `json:"topic"`
	Set   map[string]string `json:"set"`
}

// Key returns the entry's key in the ledger topic.
func (c *TopicConfigs) Key() string { return ConfigsKey(c.Topic) }

// ACLShards is the number of ledger entries over which a mirror's ACLs are spread, so that a change of one ACL doesn't rewrite thousands.
const ACLShards = 32

// ACLs is a ledger entry with one shard of the ACLs that a mirror has added to the destination, or will add at a failover. With these
// entries, Lockstep never removes an ACL that somebody else has added.
type ACLs struct {
	Mirror string `json:"mirror"`
	Shard  int    `json:"shard"`
	Rules  []ACL  `json:"rules"`
}

// Key returns the entry's key in the ledger topic.
func (a *ACLs) Key() string { return ACLsKey(a.Mirror, a.Shard) }

// ACL is one Kafka access control rule, as the ledger stores it for mirroring. It also says whether the source has the rule, and whether
// Lockstep has added the rule to the destination.
type ACL struct {
	Resource   string `json:"resource"` // TOPIC, GROUP, …
	Name       string `json:"name"`
	Pattern    string `json:"pattern"` // LITERAL or PREFIXED
	Principal  string `json:"principal"`
	Host       string `json:"host"`
	Operation  string `json:"operation"`
	Permission string `json:"permission"`
	// Wanted says that the source has the rule. Added says that Lockstep has added it to the destination, or is about
	// to.
	Wanted bool `json:"wanted,omitempty"`
	Added  bool `json:"added,omitempty"`
}

// TopicConfigs returns the configs that Lockstep has set on a topic, or nil if none are known. The caller must not
// change the map.
func (v *View) TopicConfigs(topic string) map[string]string {
	v.mu.Lock()
	defer v.mu.Unlock()
	if c := v.configs[topic]; c != nil {
		return c.Set
	}
	return nil
}

// ACLs returns the ACLs that the ledger stores for a mirror, in no particular order. They are spread over several ledger entries, and ACLs
// fails if any of these entries is unreadable.
func (v *View) ACLs(mirror string) ([]ACL, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	var out []ACL
	for n := range ACLShards {
		key := ACLsKey(mirror, n)
		if err := v.unreadable[key]; err != nil {
			return nil, err
		}
		if a := v.acls[strings.TrimPrefix(key, aclsPrefix)]; a != nil {
			out = append(out, a.Rules...)
		}
	}
	return out, nil
}

// PutTopicConfigs stores the configs that Lockstep has set on a topic. It returns when this instance has read the entry back.
func (w *Writer) PutTopicConfigs(ctx context.Context, topic string, set map[string]string) error {
	c := &TopicConfigs{Topic: topic, Set: set}
	value, err := c.Encode()
	if err != nil {
		return err
	}
	return w.putGlobal(ctx, c.Key(), value)
}

// PutACLs stores one shard of a mirror's ACLs. It returns when this instance has read the entry back.
func (w *Writer) PutACLs(ctx context.Context, a *ACLs) error {
	value, err := a.Encode()
	if err != nil {
		return err
	}
	return w.putGlobal(ctx, a.Key(), value)
}

// putGlobal writes an entry that belongs to no mirrored partition, and waits until this instance has read the entry back. It refuses to
// overwrite an entry that this instance can't decode.
func (w *Writer) putGlobal(ctx context.Context, key string, value []byte) error {
	var by entriesByPartition
	by.add(PartitionFor(key, Partitions), entry{key: key, value: value})
	return w.putAllGlobal(ctx, &by)
}

// putAllGlobal writes entries that belong to no mirrored partition, and waits until this instance has read them back. It refuses to
// overwrite an entry that this instance can't decode. If the write to one ledger partition fails, the other ledger partitions are still
// written.
func (w *Writer) putAllGlobal(ctx context.Context, by *entriesByPartition) (refused error) {
	unreadable := w.view.UnreadableEntries()
	for n, es := range by {
		if i := slices.IndexFunc(es, func(e entry) bool { return unreadable[e.key] != nil }); i >= 0 {
			refused = fmt.Errorf("not overwritten: %w", unreadable[es[i].key])
			by[n] = nil
		}
	}
	ends, err := w.writeAllWithoutTxn(ctx, by)
	for n, end := range ends {
		if end > 0 {
			err = cmp.Or(err, w.view.WaitFor(ctx, int32(n), end))
		}
	}
	return cmp.Or(refused, err)
}

// ACLsPartition returns the partition of the ledger topic that decides which instance copies a mirror's ACLs. The instance that is assigned
// this partition does that work.
func ACLsPartition(mirror string) int32 { return PartitionFor(aclsPrefix+mirror, Partitions) }

// applyGlobal updates the in-memory copy of the ledger with an entry that belongs to no mirrored partition.
func (v *View) applyGlobal(c decodedEntry) {
	key := c.key.String()
	delete(v.unreadable, key)
	switch x := c.val.(type) {
	case *Instance:
		v.instances[c.key.ID] = x
	case *MirrorSettings:
		v.settings[c.key.ID] = x
	case *TopicConfigs:
		v.configs[c.key.ID] = x
	case *ACLs:
		v.acls[c.key.ID] = x
	case *Note:
		v.applyNote(c, x)
	default:
		if c.err != nil {
			v.markUnreadable(key, c.err)
			switch c.key.Kind {
			case KindMirror: // Keep the last readable settings, so that no setting reverts without a command.
				return
			case KindNote:
				k := noteKeyOf(c.key)
				v.applyNote(c, &Note{Subject: k.subject, ID: k.id, err: c.err})
				return
			case KindInstance:
				// An instance's registration is unreadable. Assume that the instance is running, and has acknowledged nothing.
				v.instances[c.key.ID] = unreadableInstance(c.key.ID, time.Now().Add(v.opts.Lease))
				return
			}
		}
		v.dropGlobal(c.key)
	}
}

// applyNote stores a general-purpose entry ([Note]) in the in-memory copy of the ledger, even if the entry can't be decoded.
func (v *View) applyNote(c decodedEntry, n *Note) {
	k := noteKeyOf(c.key)
	v.notes.Store(k, n)
	v.indexBySubject(k, n)
	v.cacheNote(k, n)
	v.requireDetachAck(c)
	v.switches.apply(k, n, c.offset)
}

func (v *View) dropGlobal(k Key) {
	switch k.Kind {
	case KindInstance:
		delete(v.instances, k.ID)
	case KindMirror:
		delete(v.settings, k.ID)
	case KindConfigs:
		delete(v.configs, k.ID)
	case KindACLs:
		delete(v.acls, k.ID)
	case KindNote:
		v.notes.Delete(noteKeyOf(k))
		v.indexBySubject(noteKeyOf(k), nil)
		v.cacheNote(noteKeyOf(k), nil)
		v.switches.apply(noteKeyOf(k), nil, 0)
	}
}

// globalKeys returns the keys of all entries that belong to no mirrored partition.
func (v *View) globalKeys() []Key {
	var out []Key
	add := func(kind Kind, id string) { out = append(out, Key{Kind: kind, ID: id}) }
	for id := range maps.Keys(v.instances) {
		add(KindInstance, id)
	}
	for id := range maps.Keys(v.settings) {
		add(KindMirror, id)
	}
	for id := range maps.Keys(v.configs) {
		add(KindConfigs, id)
	}
	for id := range maps.Keys(v.acls) {
		add(KindACLs, id)
	}
	for _, n := range v.notes.Range {
		add(KindNote, n.(*Note).Subject+"/"+n.(*Note).ID)
	}
	return out
}

// ACLShard returns the shard that stores the rule.
func (a *ACL) ACLShard() int {
	return int(murmur2(strings.Join([]string{
		a.Resource, a.Name, a.Pattern, a.Principal, a.Host, a.Operation, a.Permission,
	}, "\x00")) % ACLShards)
}

// String formats the rule as one line.
func (a *ACL) String() string {
	name := quoteIfUnusual(a.Name)
	if a.Pattern == "PREFIXED" {
		name = problem.Quoted(a.Name) + "…"
	}
	return fmt.Sprintf("%s %s %s %s %s from %s",
		quoteIfUnusual(a.Principal), a.Permission, a.Operation, a.Resource, name, quoteIfUnusual(a.Host))
}

// quoteIfUnusual quotes a name that contains quotes or unprintable characters. An ordinary name stays unquoted, because programs parse the
// ACL lines that the admin API returns.
func quoteIfUnusual(name string) string {
	odd := func(r rune) bool { return r == '`' || r == '"' || !strconv.IsPrint(r) }
	if strings.ContainsFunc(name, odd) {
		return problem.Quoted(name)
	}
	return name
}
