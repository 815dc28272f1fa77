package protocol

import (
	"encoding/binary"
	"hash/crc32"
)

// crcTable is read-only; hash/crc32 recognises it and uses the CPU's own instruction.
var crcTable = crc32.MakeTable(crc32.Castagnoli)

// CRCUpdate returns a message's CRC-32C after a range of its bytes has changed, without reading the message. crc is the message's old CRC.
// before and after are the CRCs of the range alone. behind is the number of bytes after the range, and must be below 2^33.
//
// If both CRCs of the range start from the same value, before XOR after is the CRC of the difference. The following bytes multiply that
// CRC, as a polynomial over GF(2), by x^(8·behind) mod P. That takes two multiplications up to 4 MiB, and three for longer batches.
func CRCUpdate(crc, before, after uint32, behind int) uint32 {
	return crc ^ crcShift(before^after, uint64(behind))
}

// crcShift multiplies crc (reflected, as everywhere in CRC-32C) by x^(8n).
func crcShift(crc uint32, n uint64) uint32 {
	if crc == 0 {
		return 0
	}
	for i := 0; n != 0; i, n = i+1, n>>crcDigit {
		if d := n & (1<<crcDigit - 1); d != 0 {
			crc = mulMod(crc, crcPowers[i][d])
		}
	}
	return crc
}

// crcDigit is the number of bits in each digit into which crcShift splits a length. Each digit has a table of powers (crcPowers), and the
// tables total 24 KiB.
const crcDigit = 11

// crcPowers holds the factors with which crcShift advances a CRC over n bytes. crcShift splits n into digits of 11 bits. If digit i has the
// value d, its factor is crcPowers[i][d] = x^(8·d·2^(11·i)) mod P, where P is the CRC's polynomial.
var crcPowers = makeCRCPowers()

func makeCRCPowers() (t [3][1 << crcDigit]uint32) {
	step := uint32(1) << (31 - 8) // x^8: bit 31 is x^0
	for i := range t {
		t[i][0] = 1 << 31
		for d := 1; d < len(t[i]); d++ {
			t[i][d] = mulMod(t[i][d-1], step)
		}
		step = mulMod(t[i][len(t[i])-1], step)
	}
	return t
}

// mulMod returns a·b mod P over GF(2), reflected. It avoids branches, because the bits are unpredictable.
func mulMod(a, b uint32) uint32 {
	var p uint32
	for range 32 {
		p ^= b & -(a >> 31)
		a <<= 1
		b = b>>1 ^ crc32.Castagnoli&-(b&1)
	}
	return p
}

// CheckCRC computes the batch's CRC-32C (one pass over all its bytes) and
// compares it with the field.
func (b Batch) CheckCRC() bool { return crc32.Checksum(b[offAttributes:], crcTable) == b.CRC() }

func (b Batch) putCRC(c uint32) { binary.BigEndian.PutUint32(b[offCRC:], c) }

// headCRC returns the CRC of the header's bytes 21–56. These include the attributes and the producer fields, which the mirror and the proxy
// change. From this value before and after a change, fixCRC corrects the batch's CRC in one step, without reading the records.
func (b Batch) headCRC() uint32 { return crc32.Update(0, crcTable, b[offAttributes:offNumRecords]) }

// fixCRC updates the CRC field after a change in bytes 21–56. before is the result of headCRC before the change. If the batch's CRC was
// wrong, it stays wrong.
func (b Batch) fixCRC(before uint32) {
	b.putCRC(CRCUpdate(b.CRC(), before, b.headCRC(), len(b)-offNumRecords))
}
