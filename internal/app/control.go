package app

import (
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// withMirrors adds to o what the control service asks of the running mirrors.
func (a *app) withMirrors(o control.Options) control.Options {
	o.RunsMirrors = true
	o.Warnings = a.warnings
	o.SourceEnd = a.sourceEnd
	o.GroupHooks = a.groupHooks()
	return o
}

func (a *app) sourceEnd(r *ledger.Record) (end int64, current, here bool) {
	if m := a.mirrors.manager(); m != nil {
		return m.SourceEnd(r)
	}
	return -1, false, false
}

// warnings returns what status and describe warn about.
func (a *app) warnings() []control.Warning {
	out := []control.Warning{}
	if m := a.mirrors.manager(); m != nil {
		for _, w := range m.Warnings() {
			out = append(out, control.Warning(w))
		}
	}
	return out
}
