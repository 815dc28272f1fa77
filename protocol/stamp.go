package protocol

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
)

// Stamp is the data that the mirror writes into the header of each batch that it copies, above all the batch's offset and leader epoch on
// the source. The proxy reads it to give clients the source's offset and epoch.
//
// The stamp is stored in the header fields producerId, producerEpoch and baseSequence, which brokers ignore while the producer id is
// negative. Package epoch defines Flags and Hole.
type Stamp struct {
	V int64 // the base offset on the source, 0 … 2^50-1
	// Hole is the number of unused source offsets between the previous batch and this one. The previous batch's end is taken to be its V
	// plus the number of offsets in its header. A value of 255 means 255 or more.
	Hole  uint8
	Flags uint8 // 5 bits
	Gen   int16 // the generation: the number of the log range (span) that the batch belongs to, >= 0
	Epoch int32 // leader epoch on the source, >= 0
}

// The mirror packs three fields of a [Stamp] into one number x, and stores -(2+x) as the batch's producer id. These constants give the
// layout of x. The low 50 bits are the source offset (V), the next 8 bits count the unused offsets before the batch (Hole), and the next 5
// bits are the flags.
const (
	stampHoleShift = 50
	stampFlagShift = 58
	stampMaxV      = 1<<stampHoleShift - 1
	stampMaxFlags  = 30 // 31 would not always fit into an int64
	stampFlagMask  = 31
)

// ErrStamp means that a value of a [Stamp] is too large or too small for its place in the batch's header.
var ErrStamp = errors.New("stamp out of range")

func (s Stamp) check() error {
	switch {
	case s.V < 0 || s.V > stampMaxV:
		return fmt.Errorf("%w: virtual offset %d, largest is 2^50-1", ErrStamp, s.V)
	case s.Flags > stampMaxFlags:
		return fmt.Errorf("%w: flags %#x, largest are %#x", ErrStamp, s.Flags, stampMaxFlags)
	case s.Gen < 0:
		return fmt.Errorf("%w: generation %d", ErrStamp, s.Gen)
	case s.Epoch < 0:
		return fmt.Errorf("%w: leader epoch %d", ErrStamp, s.Epoch)
	}
	return nil
}

func (s Stamp) producerID() int64 {
	return -(2 + (s.V | int64(s.Hole)<<stampHoleShift | int64(s.Flags)<<stampFlagShift))
}

// WriteStamp prepares a source batch for Produce, in place. It writes s, which has the batch's source offset and leader epoch, into the
// header. As brokers require, it also sets the base offset to 0 and clears the transactional bit. It adjusts the CRC only for the changed
// bytes, so a corrupt batch still has a wrong CRC afterwards.
//
// On an error the batch is unchanged. ErrStamp means that s is out of range. ErrControlBatch and ErrEmptyBatch mean that the batch must be
// skipped. ErrHoles and ErrLogAppendTime mean that the records must first be rewritten with [Densify].
func (b Batch) WriteStamp(s Stamp) error {
	if err := s.check(); err != nil {
		return err
	}
	if err := b.producible(); err != nil {
		return err
	}
	before := b.headCRC()
	b.setAttributes(b.Attributes() &^ attrTransactional)
	b.putProducer(s.producerID(), s.Gen, s.Epoch)
	b.fixCRC(before)
	b.putInt64(offBaseOffset, 0)
	return nil
}

// producible returns the reason why a broker would refuse or alter the batch, or
// nil.
func (b Batch) producible() error {
	switch {
	case b.IsControl():
		return ErrControlBatch
	case b.NumRecords() == 0:
		return ErrEmptyBatch
	case b.HasHoles():
		return ErrHoles
	case b.LogAppendTime():
		return ErrLogAppendTime
	}
	return nil
}

// ReadStamp returns the source offset, epoch and flags that the mirror has written into the batch's header. It returns false if the header
// has none (producerId >= -1). It validates nothing: a batch that Lockstep did not write may have unknown flags, or a negative Gen or
// Epoch.
func (b Batch) ReadStamp() (Stamp, bool) {
	pid := b.ProducerID()
	if pid >= -1 {
		return Stamp{}, false
	}
	x := -2 - pid
	return Stamp{
		V:     x & stampMaxV,
		Hole:  uint8(x >> stampHoleShift),
		Flags: uint8(x>>stampFlagShift) & stampFlagMask,
		Gen:   b.ProducerEpoch(),
		Epoch: b.BaseSequence(),
	}, true
}

// Restore gives a mirrored batch the source's base offset v and leader epoch, in place. It sets the producer fields to -1 and updates the
// CRC. If the batch's [Stamp] has the flag renumbered, use Undensify instead. If it has the flag log-append-time, use RestoreLogAppend.
func (b Batch) Restore(v int64, epoch int32) { b.restore(v, epoch, 0) }

// RestoreLogAppend gives a mirrored batch the source's base offset v and leader epoch, like [Batch.Restore]. It also sets the timestamp
// type back to LogAppendTime, for a batch that had this type on the source. If the batch had holes on the source, use [Undensify] instead.
func (b Batch) RestoreLogAppend(v int64, epoch int32) { b.restore(v, epoch, attrLogAppendTime) }

func (b Batch) restore(v int64, epoch int32, attributes int16) {
	before := b.headCRC()
	b.setAttributes(b.Attributes() | attributes)
	b.putProducer(-1, -1, -1)
	b.fixCRC(before)
	b.SetBase(v, epoch)
}

// Bare removes the producer's data from the header, in place: it sets the producer fields to -1, clears the transactional bit, and updates
// the CRC. A source batch then has the same bytes, from the CRC on, as the mirrored batch that consumers get from the proxy.
func (b Batch) Bare() {
	before := b.headCRC()
	b.setAttributes(b.Attributes() &^ attrTransactional)
	b.putProducer(-1, -1, -1)
	b.fixCRC(before)
}

// SameContent reports whether two batches have the same bytes from the CRC on.
// That leaves out base offset, size and leader epoch.
func (b Batch) SameContent(o Batch) bool { return bytes.Equal(b[offCRC:], o[offCRC:]) }

// SetBase sets the base offset and the leader epoch, which the CRC does not cover. The proxy needs nothing more for a batch that a client
// wrote after a failover. A mirrored batch needs [Batch.Restore] instead, which also resets the producer fields.
func (b Batch) SetBase(v int64, epoch int32) {
	b.putInt64(offBaseOffset, v)
	b.putInt32(offLeaderEpoch, epoch)
}

func (b Batch) putProducer(id int64, epoch int16, sequence int32) {
	b.putInt64(offProducerID, id)
	binary.BigEndian.PutUint16(b[offProducerEpoch:], uint16(epoch))
	b.putInt32(offBaseSequence, sequence)
}
