package main

import (
	"fmt"
	"strings"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// apis returns the text of docs/internals/apis.md, which is generated from the table of APIs in package protocol.
func apis() string {
	var b strings.Builder
	b.WriteString(`# APIs

This page says what the proxy does with each Kafka API. ` + "`make docs`" + ` generates it from ` + "`protocol/api_table.go`" + `.

In ApiVersions, Lockstep offers only the versions that the broker speaks and that this table lists. So clients never use a newer API or
version before somebody has reviewed its fields for addresses, offsets and leader epochs.

The column "touched" says what the proxy may do to a request or its response. An API without a letter passes byte for byte.

| letter | the proxy |
|---|---|
| A | replaces the brokers' addresses with its own |
| O | translates the offsets of mirrored topics |
| E | translates the leader epochs of mirrored topics |
| H | may answer the request itself, and asks the broker over the client's connection for what it needs |
| R | may refuse the request for mirrored topics |

For topics that are not mirrored, the proxy only replaces addresses, with one exception: it refuses any request that would change
[Lockstep's own topics or group](../reference/limits.md#locksteps-own-topics).

The column "apart" matters only while some waves have moved to the other cluster and others have not. It names
[the rule](../../internal/waves/README.md#one-home) that the proxy then applies to the API.

| key | API | versions | touched | apart | why | offsets and leader epochs of mirror topics |
|---|---|---|---|---|---|---|
`)
	apart := map[protocol.Apart]string{
		protocol.ApartUse:    "use",
		protocol.ApartChange: "change",
		protocol.ApartCopy:   "copy",
		protocol.ApartHome:   "home",
		protocol.ApartEach:   "each",
	}
	for _, a := range protocol.APIs() {
		versions := fmt.Sprintf("%d–%d", a.Min, a.Max)
		if a.Min == a.Max {
			versions = fmt.Sprint(a.Min)
		}
		if !a.Advertised() {
			versions = "not offered"
		}
		fmt.Fprintf(&b, "| %d | %s | %s | %s | %s | %s | %s |\n", a.Key, a.Name, versions, letters(a), apart[a.Apart], a.Why, a.Offsets)
	}
	return b.String()
}

func letters(a protocol.API) string {
	var out []string
	for _, l := range []struct {
		t protocol.Touch
		s string
	}{
		{protocol.TouchAddresses, "A"},
		{protocol.TouchOffsets, "O"},
		{protocol.TouchEpochs, "E"},
		{protocol.TouchHandled, "H"},
		{protocol.TouchRefused, "R"},
	} {
		if a.Has(l.t) {
			out = append(out, l.s)
		}
	}
	return strings.Join(out, " ")
}
