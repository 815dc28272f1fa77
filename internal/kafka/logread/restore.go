package logread

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Restore converts a stored batch into the batch that clients see, with base offset v and leader epoch e. It changes b in place, unless the
// mirror has renumbered b's records to close holes between them.
//
// merged is true if the mirror has combined several source batches with different LogAppendTime timestamps into b. One batch can have only
// one such timestamp, so the result has the right offsets and timestamps, but the wrong timestamp type. A caller that needs the right type
// must split the result with [protocol.Recoder.EachAppendTime].
func Restore(r *protocol.Recoder, b protocol.Batch, v int64, e int32) (out protocol.Batch, merged bool, err error) {
	s, _ := b.ReadStamp()
	if s.Flags&epoch.FlagRenumbered == 0 {
		RestoreHeader(b, v, e)
		return b, false, nil
	}
	logAppend := s.Flags&epoch.FlagLogAppend != 0
	out, err = r.Undensify(b, v, e, logAppend)
	if err != nil {
		return nil, false, err
	}
	return out, logAppend && !out.LogAppendTime() && out.NumRecords() > 0, nil
}

// RestoreHeader rewrites a stored batch's header in place, so that clients see base offset v and leader epoch e. If the mirror has
// renumbered the batch's records, use [Restore] instead. RestoreHeader doesn't read the records, so it is fast enough for an event loop.
func RestoreHeader(b protocol.Batch, v int64, e int32) {
	switch s, stamped := b.ReadStamp(); {
	case !stamped:
		b.SetBase(v, e)
	case s.Flags&epoch.FlagLogAppend != 0:
		b.RestoreLogAppend(v, e)
	default:
		b.Restore(v, e)
	}
}
