package chunks

import (
	"sync"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Sizer measures batches without their compression. Only some codecs declare that size, so it decompresses them. The zero value is ready to
// use, and is safe for concurrent use.
type Sizer struct {
	recoders sync.Pool // Decompressors are too large to keep one for each partition.
}

// plainSize returns the size of b without compression. For a batch that is unreadable or far too large, the result is too large for any
// merge. That batch is then written by itself, as it is.
func (s *Sizer) plainSize(b protocol.Batch) int {
	if b.Codec() == protocol.CodecNone {
		return b.Size()
	}
	r, _ := s.recoders.Get().(*protocol.Recoder)
	if r == nil {
		r = protocol.NewRecoder(protocol.MaxMergedPlainBytes)
	}
	defer s.recoders.Put(r)
	n, err := r.PlainSize(b)
	if err != nil {
		return protocol.MaxMergedPlainBytes
	}
	return n
}
