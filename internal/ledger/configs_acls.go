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

// The entries in this file record the configs and ACLs that Lockstep has set on the destination, so that it never
// removes any others. An instance writes them before it acts on them, outside of the owners' transactions.

// TopicConfigs are the configs that Lockstep has set on a destination topic,
// with the values it gave them.
type TopicConfigs struct {
	Topic string            `json:"topic"`
	Set   map[string]string `json:"set"`
}

// Key returns the entry's key in the ledger topic.
func (c *TopicConfigs) Key() string { return ConfigsKey(c.Topic) }

// ACLShards is the number of entries over which a mirror's ACLs are spread, so that a change of one rule doesn't
// rewrite thousands.
const ACLShards = 32

// ACLs are the rules of one shard that a mirror has added to the destination,
// or holds back until a failover.
type ACLs struct {
	Mirror string `json:"mirror"`
	Shard  int    `json:"shard"`
	Rules  []ACL  `json:"rules"`
}

// Key returns the entry's key in the ledger topic.
func (a *ACLs) Key() string { return ACLsKey(a.Mirror, a.Shard) }

// ACL is one rule, in Kafka's words.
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

// ACLs returns a mirror's rules in no particular order. It fails if a shard is unreadable, because that shard's rules
// are then unknown.
func (v *View) ACLs(mirror string) ([]ACL, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	var out []ACL
	for n := range ACLShards {
		key := ACLsKey(mirror, n)
		if err := v.broken[key]; err != nil {
			return nil, err
		}
		if a := v.acls[strings.TrimPrefix(key, aclsPrefix)]; a != nil {
			out = append(out, a.Rules...)
		}
	}
	return out, nil
}

// PutTopicConfigs stores the configs that Lockstep has set on a topic, and returns when the view shows them.
func (w *Writer) PutTopicConfigs(ctx context.Context, topic string, set map[string]string) error {
	c := &TopicConfigs{Topic: topic, Set: set}
	value, err := c.Encode()
	if err != nil {
		return err
	}
	return w.putNamed(ctx, c.Key(), value)
}

// PutACLs writes one shard of a mirror's rules and returns when the view shows
// it.
func (w *Writer) PutACLs(ctx context.Context, a *ACLs) error {
	value, err := a.Encode()
	if err != nil {
		return err
	}
	return w.putNamed(ctx, a.Key(), value)
}

// putNamed writes an entry that belongs to no mirror partition, and waits until the view has it. It refuses to
// overwrite an entry that this instance can't read.
func (w *Writer) putNamed(ctx context.Context, key string, value []byte) error {
	var by byPartition
	by.add(PartitionFor(key, Partitions), entry{key: key, value: value})
	return w.putAllNamed(ctx, &by)
}

// putAllNamed is putNamed for many entries. A ledger partition that fails keeps no other from being written.
func (w *Writer) putAllNamed(ctx context.Context, by *byPartition) (refused error) {
	broken := w.view.Broken()
	for n, es := range by {
		if i := slices.IndexFunc(es, func(e entry) bool { return broken[e.key] != nil }); i >= 0 {
			refused = fmt.Errorf("not overwritten: %w", broken[es[i].key])
			by[n] = nil
		}
	}
	ends, err := w.plainAll(ctx, by)
	for n, end := range ends {
		if end > 0 {
			err = cmp.Or(err, w.view.WaitFor(ctx, int32(n), end))
		}
	}
	return cmp.Or(refused, err)
}

// ACLsOwner is the ledger partition whose owner keeps a mirror's ACLs in step.
func ACLsOwner(mirror string) int32 { return PartitionFor(aclsPrefix+mirror, Partitions) }

// applyNamed applies an entry that belongs to no mirror partition.
func (v *View) applyNamed(c change) {
	key := c.key.String()
	delete(v.broken, key)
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
			v.markBroken(key, c.err)
			switch c.key.Kind {
			case KindMirror: // keep the last known settings, so that no switch reverts by itself
				return
			case KindNote:
				k := noteKeyOf(c.key)
				v.applyNote(c, &Note{Subject: k.subject, ID: k.id, err: c.err})
				return
			case KindInstance: // the instance exists, but its acknowledgements are unknown
				v.instances[c.key.ID] = unreadable(c.key.ID, time.Now().Add(v.opts.Lease))
				return
			}
		}
		v.dropNamed(c.key)
	}
}

// applyNote takes in a note, whether or not it can be read.
func (v *View) applyNote(c change, n *Note) {
	k := noteKeyOf(c.key)
	v.notes.Store(k, n)
	v.file(k, n)
	v.noted(k, n)
	v.awaitDetachment(c)
	v.switches.apply(k, n, c.offset)
}

func (v *View) dropNamed(k Key) {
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
		v.file(noteKeyOf(k), nil)
		v.noted(noteKeyOf(k), nil)
		v.switches.apply(noteKeyOf(k), nil, 0)
	}
}

// named returns the keys of all entries that belong to no mirror partition.
func (v *View) named() []Key {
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

// String is the rule in one line.
func (a *ACL) String() string {
	name := quotedIfOdd(a.Name)
	if a.Pattern == "PREFIXED" {
		name = problem.Quoted(a.Name) + "…"
	}
	return fmt.Sprintf("%s %s %s %s %s from %s", quotedIfOdd(a.Principal), a.Permission, a.Operation, a.Resource, name, quotedIfOdd(a.Host))
}

// quotedIfOdd leaves an ordinary name as it is, because programs read the admin API's lines for ACLs.
func quotedIfOdd(name string) string {
	odd := func(r rune) bool { return r == '`' || r == '"' || !strconv.IsPrint(r) }
	if strings.ContainsFunc(name, odd) {
		return problem.Quoted(name)
	}
	return name
}
