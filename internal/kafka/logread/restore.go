package logread

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Restore converts a stored batch into the batch that clients see, with base offset v and leader epoch e. It changes b in place, unless the
// mirror has renumbered b's records to close holes between them.
//
// merged is true if the records had LogAppendTime on the source, but with different times, which one batch can't express. The offsets and
// timestamps in the result are still right. A caller that also needs the right timestamp type must split the result with
// [protocol.Recoder.EachAppendTime].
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

// RestoreHeader is like Restore, for a batch in which only the header must change. It doesn't read the records, so an event loop may call
// it.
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
