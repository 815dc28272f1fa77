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
	// the number of source offsets without a record before V, counted from the end in the previous batch's header; 255 means that many or
	// more
	Hole  uint8
	Flags uint8 // 5 bits
	Gen   int16 // the generation: the number of the log range (span) that the batch belongs to, >= 0
	Epoch int32 // leader epoch on the source, >= 0
}

// These constants give the layout of the number x that is stored as producerId = -(2+x). The low 50 bits are V, the next 8 bits are Hole,
// and the next 5 bits are Flags.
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

// WriteStamp prepares a source batch for Produce, in place. It writes s into the header. As brokers require, it also sets the base offset
// to 0 and clears the transactional bit. It updates the CRC without recomputing it, so a corrupt batch stays detectable.
//
// On an error the batch is unchanged. ErrStamp means that s is out of range. ErrControlBatch and ErrEmptyBatch mean that the batch must be
// skipped. ErrHoles and ErrLogAppendTime mean that the batch needs Densify first.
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

// RestoreLogAppend is like Restore, but also sets the timestamp type back to LogAppendTime. It is for a batch whose [Stamp] has the flag
// log-append-time and not the flag renumbered.
func (b Batch) RestoreLogAppend(v int64, epoch int32) { b.restore(v, epoch, attrLogAppendTime) }

func (b Batch) restore(v int64, epoch int32, attributes int16) {
	before := b.headCRC()
	b.setAttributes(b.Attributes() | attributes)
	b.putProducer(-1, -1, -1)
	b.fixCRC(before)
	b.SetBase(v, epoch)
}

// Bare sets the producer fields to -1 and clears the transactional bit, in place,
// and updates the CRC. After that, a source batch and its restored copy have the
// same bytes from the CRC on.
func (b Batch) Bare() {
	before := b.headCRC()
	b.setAttributes(b.Attributes() &^ attrTransactional)
	b.putProducer(-1, -1, -1)
	b.fixCRC(before)
}

// SameContent reports whether two batches have the same bytes from the CRC on.
// That leaves out base offset, size and leader epoch.
func (b Batch) SameContent(o Batch) bool { return bytes.Equal(b[offCRC:], o[offCRC:]) }

// SetBase sets the base offset and the leader epoch, which the CRC does not cover. A batch that a client wrote after a failover needs no
// other change before a consumer gets it.
func (b Batch) SetBase(v int64, epoch int32) {
	b.putInt64(offBaseOffset, v)
	b.putInt32(offLeaderEpoch, epoch)
}

func (b Batch) putProducer(id int64, epoch int16, sequence int32) {
	b.putInt64(offProducerID, id)
	binary.BigEndian.PutUint16(b[offProducerEpoch:], uint16(epoch))
	b.putInt32(offBaseSequence, sequence)
}
