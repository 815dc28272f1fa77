package logread

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Restore returns a stored batch as clients see it at offset v under leader epoch e. It changes b in place, unless that is
// renumbered.
//
// merged says that the records have LogAppendTime, but different times, which one batch can't express. Their offsets and
// times are right. Whoever passes the type of the times on must split the result with [protocol.Recoder.EachAppendTime].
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

// RestoreHeader is Restore for a batch whose records stay as they are stored. It doesn't read them, so an event loop may call it.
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
